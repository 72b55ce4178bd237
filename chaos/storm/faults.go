// This file implements fault.Breaker for the test cluster: machine, disk and network faults.

package storm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

// Break injects the faults that fault.Run cannot apply through fault.Cluster.
func (r *rig) Break(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	if name == fault.All {
		return nil, r.breakAll(ctx, a)
	}
	switch a.Do {
	case fault.Restart:
		return nil, r.Restart(name)
	case fault.Lose:
		return r.takeDown(name)
	case fault.NoFiles:
		return r.denyFiles(name)
	case fault.Steal, fault.Move:
		return nil, r.reattach(ctx, a.Do, name)
	case fault.Idle:
		return r.round.clients.idle(ctx)
	}
	if r.hub == nil {
		return nil, status.Errorf(status.Unsupported, "%v: disk and network faults need private namespaces: run the scenario with `cairn chaos run`", a)
	}
	switch a.Do {
	case fault.Unplug:
		return nil, r.fatal(r.unplug(ctx, name))
	case fault.Upgrade:
		return nil, r.upgrade(name)
	case fault.Skew:
		return nil, r.skew(name, a.How)
	case fault.Wipe:
		return nil, r.wipe(ctx, name)
	case fault.Rollback:
		return r.rollback(name, a.How == "machine")
	case fault.Full, fault.Slow, fault.SlowSync, fault.SlowRead, fault.Hang, fault.Unreadable, fault.Fail, fault.Flip, fault.Forget, fault.Misplace:
		return r.breakDisk(a, name)
	case fault.SystemFull, fault.SystemSlow, fault.SystemReadOnly:
		return r.breakSystemDisk(ctx, a, name)
	}
	return r.breakNetwork(a, name)
}

func (r *rig) breakAll(ctx context.Context, a fault.Action) error {
	names := append(r.Names(fault.KindHost), r.Names(fault.KindMeta)...)
	switch a.Do {
	case fault.Kill:
		return r.KillAtOnce(names...)
	case fault.Pause:
		return together.Do(names, func(name string) error { return r.Pause(name, a.For) })
	case fault.Unplug:
		return r.fatal(r.blackout(ctx))
	}
	return status.Errorf(status.Unsupported, "%v: the target all supports only kill, pause and unplug", a)
}

// takeDown kills and holds whole machines at about the same instant, including their fencing agents
// and guests.
func (r *rig) takeDown(names ...string) (undo func() error, err error) {
	var held []string
	for _, name := range names {
		held = append(held, name, name+"-guard")
	}
	undo = func() error { return together.Do(held, r.Release) }
	if err := together.Do(held, r.Hold); err != nil {
		return undo, err
	}
	return undo, r.KillMachines(names...)
}

// reattach moves the volume to another host, by handover or by takeover.
func (r *rig) reattach(ctx context.Context, do fault.Verb, name string) error {
	if !r.where.one.TryLock() { // two retrying attaches would take the volume from each other indefinitely
		return status.Errorf(status.Unavailable, "the volume is already being moved")
	}
	defer r.where.one.Unlock()
	if at, err := r.Gateway(); err != nil || at == name {
		return cmp.Or(err, status.Errorf(status.Unavailable, "it already serves the volume"))
	}
	how := "--takeover"
	if do == fault.Move {
		how = "--hand-over"
	}
	if err := r.give(ctx, name, how, "--force"); err != nil {
		return status.Errorf(status.Unavailable, "the volume was not moved: %s", short(err)) // the target may be down
	}
	return nil
}

// upgrade restarts a node with the other build, or switches it back.
func (r *rig) upgrade(name string) error {
	if r.other == "" {
		return status.Errorf(status.Invalid, "an upgrade needs another build: pass its binary with --other")
	}
	file := filepath.Join(r.run(), name+".build")
	err := os.Remove(file)
	if errors.Is(err, os.ErrNotExist) {
		err = os.WriteFile(file, []byte(r.other), 0o600)
	}
	if err != nil {
		return err
	}
	return r.Restart(name)
}

// skew restarts a node with its monotonic clock ahead. Its wall clock is unchanged.
func (r *rig) skew(name, how string) error {
	d, err := time.ParseDuration(cmp.Or(how, "1h"))
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(r.run(), name+".clock"), fmt.Append(nil, int64(d/time.Second)), 0o600); err != nil {
		return err
	}
	return r.Restart(name)
}

// breakDisk injects a fault into a host's disks. Silent corruption may be permanent, so such disks
// are replaced after the round has been checked.
func (r *rig) breakDisk(a fault.Action, name string) (undo func() error, err error) {
	if undo, err = r.disks.Add(name, diskRuleOf(a)); err != nil {
		return nil, err
	}
	switch a.Do {
	case fault.Flip, fault.Forget, fault.Misplace:
		r.repair.note(name)
	case fault.Fail: // a store that saw an I/O error stays offline until its process restarts
		healthy := undo
		undo = func() error { return errors.Join(healthy(), r.KillAtOnce(name)) }
	}
	return undo, nil
}

// diskRuleOf returns a disk fault in the syntax of disk.Rules.
func diskRuleOf(a fault.Action) string {
	where := ""
	if from, to, ok := fault.Range(a.How); ok {
		where = fmt.Sprintf("at %d..%d ", from, to)
	}
	return map[fault.Verb]string{
		fault.Full:       "allocate fails ENOSPC",
		fault.Slow:       "any slow " + cmp.Or(a.How, "20ms"),
		fault.SlowSync:   "sync slow " + cmp.Or(a.How, "300ms"),
		fault.SlowRead:   "read slow " + cmp.Or(a.How, "100ms"),
		fault.Hang:       cmp.Or(a.How, "any") + " hangs",
		fault.Unreadable: "read " + where + "fails EIO",
		fault.Fail:       cmp.Or(a.How, "write") + " fails EIO",
		fault.Flip:       "write " + cmp.Or(a.How, "1%") + " flips 35000",
		fault.Forget:     "write " + cmp.Or(a.How, "1%") + " lost",
		fault.Misplace:   "write " + cmp.Or(a.How, "1%") + " misdirected 256K",
	}[a.Do]
}

// breakNetwork injects a fault into the paths between a node and the others.
func (r *rig) breakNetwork(a fault.Action, name string) (undo func() error, err error) {
	f := wayOf(a)
	if f == nil {
		return nil, status.Errorf(status.Unsupported, "%v: unsupported fault", a)
	}
	others := slices.DeleteFunc(r.hub.Names(), func(o string) bool { return o == name })
	if a.Do == fault.Cut && a.How == "one" {
		others = others[int(a.At/time.Millisecond)%len(others):][:1]
	}
	if a.Do == fault.Cut && namesOthers(a.How) {
		others = slices.DeleteFunc(others, func(o string) bool { return !isOf(o, a.How) })
	}
	var undos []func()
	for _, o := range others {
		if a.How != "out" {
			undos = append(undos, r.hub.Change(o, name, f))
		}
		if a.How != "in" {
			undos = append(undos, r.hub.Change(name, o, f))
		}
	}
	undo = func() error {
		for _, u := range undos {
			u()
		}
		return nil
	}
	if a.Do == fault.Reset { // long enough for every existing connection to send something
		_ = linux.Sleep(context.Background(), resetFor)
		return nil, undo()
	}
	return undo, nil
}

// namesOthers reports whether a cut's argument names a peer or a kind of peer.
func namesOthers(how string) bool { return !slices.Contains([]string{"", "in", "out", "one"}, how) }

func isOf(node, nameOrKind string) bool {
	return node == nameOrKind || strings.HasPrefix(node, nameOrKind+"-")
}

const resetFor = 300 * time.Millisecond

func wayOf(a fault.Action) func(*hub.Way) {
	switch a.Do {
	case fault.Cut:
		return func(w *hub.Way) { w.Cut = true }
	case fault.Reset:
		return func(w *hub.Way) { w.Reset = true }
	case fault.Drop:
		share, _ := fault.Share(cmp.Or(a.How, "5%"))
		return func(w *hub.Way) { w.Lost = max(w.Lost, share) }
	case fault.Late:
		d, _ := time.ParseDuration(cmp.Or(a.How, "20ms")) // the script parser has validated it
		return func(w *hub.Way) { w.Late += d }
	case fault.Throttle:
		n, _ := fault.Size(cmp.Or(a.How, "2M"))
		return func(w *hub.Way) { w.Rate = n }
	case fault.Narrow:
		n, _ := fault.Size(cmp.Or(a.How, "1400"))
		return func(w *hub.Way) { w.MaxBytes = int(n) }
	}
	return nil
}

func (r *rig) run() string { return filepath.Join(r.Dir(), "run") }
