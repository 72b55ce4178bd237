// This file moves VMs off hosts that are drained or in maintenance, and spaces out the attempts of
// a VM whose automatic migration fails.

package leader

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const defaultMigrationsMax = 4 // concurrent VM moves

// migrationBackoff delays the next migration of a VM after one has failed.
var migrationBackoff = retry.Backoff{First: 5 * time.Second, Max: 10 * time.Minute}

// evacuate plans moves for the VMs of hosts that are drained, in maintenance or shutting down, a few
// at a time.
func (t *Term) evacuate(kv state.KV, now time.Duration) []*pb.BindVM {
	t.attempts.settle(kv, now)
	var leave []*pb.VM
	for _, h := range state.Hosts(kv) {
		h, _ = t.forVMs(h, now)
		if !state.TakesNothing(h) || h.KeepsVms && !h.Drained || t.silentFor(h.Name, now) > upFor {
			continue
		}
		for _, vm := range state.VMsOn(kv, h.Name) {
			if vm.Host == h.Name && vm.GetQueue().GetStep() == "" && t.attempts.due(vm.Name, now) {
				leave = append(leave, vm)
			}
		}
	}
	room := t.migrationsLeft(kv)
	if len(leave) == 0 || room <= 0 {
		return nil
	}
	binds := t.cfg.Placer.Leave(t.picture(kv, now, nil), leave, room)
	t.attempts.begin(kv, binds)
	return binds
}

// migrationsLeft returns how many more VM moves may start.
func (t *Term) migrationsLeft(kv state.KV) int {
	left := cmp.Or(int(state.PlacementOf(kv).MovesAtOnce), defaultMigrationsMax)
	for _, vm := range state.VMsUnderway(kv) {
		if s := vm.GetQueue().GetStep(); s == state.StepEvicting || s == state.StepStarting || state.InMotion(vm) {
			left--
		}
	}
	return left
}

// runningVM returns what a VM's host last reported of its QEMU process, or nil.
func (t *Term) runningVM(vm *pb.VM) *pb.RunningVM {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.hosts[vm.Host]; b != nil {
		if i := slices.IndexFunc(b.running, func(m *pb.RunningVM) bool { return m.Vm == vm.Name }); i >= 0 {
			return b.running[i]
		}
	}
	return nil
}

// FailedMoves describes the automatic migrations of a VM that have failed since it came to its host.
type FailedMoves struct {
	Hosts  []string // their targets, each once, the latest last
	Reason string   // of the latest
}

// attempts remembers the automatic migrations that this leader has started, until their VMs have
// left. A new leader tries them all again.
type attempts struct {
	mu sync.Mutex
	by map[string]*attempt // by VM
}

type attempt struct {
	from     source
	to       string // the target of the attempt in progress, or ""
	revision uint64 // of the VM before that attempt
	failures int
	next     time.Duration // no attempt starts earlier
	failed   FailedMoves
}

// source is a host with the settings of its evacuation. Changing them starts the attempts afresh.
type source struct {
	host              string
	awayUntil         int64
	drained, restarts bool
}

func sourceOf(kv state.KV, host string) source {
	h := state.HostByName(kv, host)
	return source{host, h.GetAwayUntilUnixNs(), h.GetDrained(), h.GetRestartsVms()}
}

// begin records moves that are about to be committed.
func (as *attempts) begin(kv state.KV, binds []*pb.BindVM) {
	as.mu.Lock()
	defer as.mu.Unlock()
	if as.by == nil {
		as.by = map[string]*attempt{}
	}
	for _, b := range binds {
		a := cmp.Or(as.by[b.Vm], &attempt{from: sourceOf(kv, b.Host)})
		a.to, a.revision = b.Queue.NextHost, b.Revision
		as.by[b.Vm] = a
	}
}

// settle records the outcome of the attempts that have ended.
func (as *attempts) settle(kv state.KV, now time.Duration) {
	as.mu.Lock()
	defer as.mu.Unlock()
	for name, a := range as.by {
		switch vm := state.VMByName(kv, name); {
		case vm.GetQueue().GetStep() != "":
		case sourceOf(kv, vm.GetHost()) != a.from:
			delete(as.by, name)
		case a.to != "" && vm.Revision >= a.revision+2: // it began and ended; otherwise its bind lost a race
			a.fail(vm, now)
		}
	}
}

func (a *attempt) fail(vm *pb.VM, now time.Duration) {
	a.next = now + migrationBackoff.After(a.failures)
	if state.MigrationCancelled(vm) {
		a.next = now + migrationBackoff.Max
	}
	others := slices.DeleteFunc(slices.Clone(a.failed.Hosts), func(h string) bool { return h == a.to })
	a.failed = FailedMoves{Hosts: append(others, a.to), Reason: vm.GetQueue().GetReason()}
	a.to, a.failures = "", a.failures+1
}

// due reports whether a VM may be moved now.
func (as *attempts) due(vm string, now time.Duration) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return as.by[vm] == nil || now >= as.by[vm].next
}

func (as *attempts) failed(vm *pb.VM) FailedMoves {
	as.mu.Lock()
	defer as.mu.Unlock()
	if a := as.by[vm.Name]; a != nil {
		return a.failed
	}
	return FailedMoves{}
}
