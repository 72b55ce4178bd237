// Package keeper implements the VM supervisor, which carries out on one host what the metadata
// leader has decided for its VMs.
//
// A Keeper starts, stops, pauses and migrates VMs according to the replies to the host's
// heartbeats, and commits each step to the metadata. It does not choose hosts (see
// placement/driver) and does not run QEMU itself (see vmhook/agent).
package keeper

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Machines is the part of the host's VM launcher (vmhook/agent) that a keeper uses.
type Machines interface {
	// Start starts a VM, paused if that is its desired state. It returns status.Exists if the VM is
	// running.
	Start(ctx context.Context, vm *pb.VM) error
	// Stop stops a VM. It returns status.NotFound if the VM is not running. Without force, it returns
	// status.Timeout if the guest is still running at ctx's deadline.
	Stop(ctx context.Context, name string, force bool) error
	Pause(ctx context.Context, name string) error
	Resume(ctx context.Context, name string) error
}

// Meta is the part of the metadata client (meta/client) that a keeper uses.
type Meta interface {
	Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
	Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error)
}

// Config configures a Keeper.
type Config struct {
	Host     string
	Machines Machines
	Migrator Migrator // nil: VMs move by stop and start only
	Meta     Meta
	Look     func()           // triggers a heartbeat now; nil: wait for the next regular one
	Epoch    func() uint64    // the epoch in which guests may run here (meta/state); nil: no fencing agent
	Log      *slog.Logger     // nil: slog.Default()
	Now      func() time.Time // nil: time.Now

	// Report describes the machine of a VM, and returns nil if there is none. nil: machines always
	// have the size that the metadata counts.
	Report func(name string) *pb.MachineReport
}

const (
	defaultQuantumMs = 60_000
	startWait        = 60 * time.Second
	stopWait         = 60 * time.Second // for an evicted guest to shut down
	bindWait         = 10 * time.Second
	heldWait         = time.Minute // for another host to release a volume; longer than a lease
)

// Keeper supervises the VMs of one host: it starts and stops them and time-slices batch VMs. It
// acts only on the replies to the host's heartbeats, so the next reply makes up for a lost one.
type Keeper struct {
	cfg  Config
	wake chan struct{}
	wg   sync.WaitGroup

	unrecorded sync.Map // the names of the VMs whose last start could not be recorded

	mu      sync.Mutex // guards the fields below
	latest  *pb.RenewReply
	busy    map[string]bool                    // VMs being started or stopped
	held    map[string]held                    // VMs waiting for a volume that another host has attached
	sending map[string]context.CancelCauseFunc // VMs whose memory is being sent
	ended   map[string]exitHistory             // VMs whose machines exited on their own; ≤ the VMs this host has had
	calls   map[string]int                     // users' starts and stops in progress, by VM
	pending map[string]*takeover               // VMs with a pending start or stop for which no call is in progress
}

// New returns an idle keeper. Call Run to start it.
func New(cfg Config) *Keeper {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Report == nil {
		cfg.Report = func(name string) *pb.MachineReport { return &pb.MachineReport{Vm: name} }
	}
	return &Keeper{cfg: cfg, wake: make(chan struct{}, 1), busy: map[string]bool{}, held: map[string]held{}, sending: map[string]context.CancelCauseFunc{}, ended: map[string]exitHistory{},
		calls: map[string]int{}, pending: map[string]*takeover{}}
}

// Heard delivers a heartbeat reply. It does not block.
func (k *Keeper) Heard(rep *pb.RenewReply) {
	if len(rep.Vms)+len(rep.NotHere)+len(rep.PendingVms) == 0 {
		return
	}
	k.mu.Lock()
	k.latest = rep
	k.mu.Unlock()
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

// Run processes heartbeat replies until ctx ends, and then waits for the operations in progress.
func (k *Keeper) Run(ctx context.Context) {
	defer k.wg.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.wake:
		}
		k.mu.Lock()
		rep := k.latest
		k.latest = nil
		k.mu.Unlock()
		if rep != nil {
			k.Act(ctx, rep, k.wg.Go)
		}
	}
}

// Act carries out a heartbeat reply. It passes each VM's work to run, which need not wait for it:
// Run uses goroutines, and chaos/sim uses virtual time.
func (k *Keeper) Act(ctx context.Context, rep *pb.RenewReply, run func(func())) {
	for _, vm := range rep.Vms {
		if vm.GetQueue().GetStep() == "" || !k.begin(vm.Name) {
			continue
		}
		run(func() {
			defer k.end(vm.Name)
			k.step(ctx, vm)
		})
	}
	for _, name := range rep.NotHere {
		if k.begin(name) {
			run(func() {
				defer k.end(name)
				k.unwanted(ctx, name)
			})
		}
	}
	k.completePending(ctx, rep.PendingVms, run)
	k.timeSlice(ctx, rep)
}

// step does this host's part of the VM's current step.
func (k *Keeper) step(ctx context.Context, vm *pb.VM) {
	switch {
	case vm.Queue.Step == state.StepStarting && k.inBackoff(vm.Name):
	case vm.Queue.Step == state.StepStarting:
		k.start(ctx, vm)
	case vm.Queue.Step == state.StepEvicting && k.live(vm):
		k.beginMigration(ctx, vm)
	case vm.Queue.Step == state.StepEvicting, vm.Queue.Step == state.StepMigrating && k.cfg.Migrator == nil:
		k.evict(ctx, vm)
	case k.cfg.Migrator == nil:
	case vm.Queue.Step == state.StepMigrating:
		k.migrate(ctx, vm)
	case vm.Queue.Step == state.StepSwitched && vm.Host != k.cfg.Host:
		k.settle(ctx, vm)
	case vm.Queue.Step == state.StepReturning:
		k.comeBack(ctx, vm)
	case vm.Queue.Step == state.StepLanded:
		_ = k.land(ctx, vm) // land logs its errors
	}
}

// live reports whether an evicted VM should be live-migrated: its target host is known, and no
// move by stop and start was requested. If the migration fails, the VM stays.
func (k *Keeper) live(vm *pb.VM) bool {
	return k.cfg.Migrator != nil && vm.Queue.NextHost != "" && !vm.Queue.Cold && !vm.Queue.Sliced
}

func (k *Keeper) begin(vm string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.busy[vm] {
		return false
	}
	k.busy[vm] = true
	return true
}

// Busy reports whether the keeper is carrying out a step of a VM.
func (k *Keeper) Busy(vm string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.busy[vm]
}

func (k *Keeper) end(vm string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.busy, vm)
}

// bind commits a VM's host and step. Losing a race is not an error, because the next heartbeat
// reply has the new state.
func (k *Keeper) bind(ctx context.Context, vm *pb.VM, host, desired string, q *pb.VMQueue) bool {
	_, err := k.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: host, Desired: desired, Queue: q}}})
	if err != nil && !errors.Is(err, status.Conflict) && ctx.Err() == nil {
		k.cfg.Log.Warn("cannot commit a VM's step", "vm", vm.Name, "err", err)
	}
	return err == nil
}

// Rebooted handles a machine that ended because its host was restarted. The VM is restarted on this
// host unless it has been started elsewhere. The caller must retry on status.Unavailable, which
// means that the metadata service is unreachable or the VM has a step to finish.
func (k *Keeper) Rebooted(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, bindWait)
	defer cancel()
	rep, err := k.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if errors.Is(err, status.NotFound) {
		return nil
	}
	if err != nil || len(rep.Vms) != 1 {
		return status.Errorf(status.Unavailable, "cannot restart VM %s yet: the metadata service has not confirmed that it is still on this host: %w", name, err)
	}
	vm := rep.Vms[0]
	queue := &pb.VMQueue{Step: state.StepStarting, Reason: "host " + k.cfg.Host + " was restarted"}
	switch step := vm.GetQueue().GetStep(); {
	case vm.Host != k.cfg.Host || vm.Desired != "running":
		return nil
	case step != "" && step != state.StepStarting: // a migration that fails leaves the VM here, without a machine
		return status.Errorf(status.Unavailable, "cannot restart VM %s yet: it is %s", name, step)
	case step == state.StepStarting: // the previous process's "running" report may still arrive; a new revision makes it fail
		queue = vm.Queue
	}
	if !k.bind(ctx, vm, vm.Host, "running", queue) {
		return status.Errorf(status.Unavailable, "cannot commit the restart of VM %s", name)
	}
	return nil
}

// ours returns the VM if it should run or be paused on this host and has no step in progress, and otherwise nil.
func (k *Keeper) ours(ctx context.Context, name string) *pb.VM {
	if vm := k.here(ctx, name); state.HasMachine(vm, k.cfg.Host) && vm.GetQueue().GetStep() == "" {
		return vm
	}
	return nil // also if the VM was removed or its state is visible in `cairn vm ls`
}
