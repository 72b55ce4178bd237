// Package keeper carries out on one host what the metadata leader decided for its VMs.
//
// Duty: start, stop, pause and migrate VMs as the answers to the host's heartbeats
// say, and commit each step. Layer: F4. It does not decide where a VM goes
// (placement/driver) and runs no machine itself (vmhook/agent).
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

// Machines is what a keeper needs of the host's VM launcher (vmhook/agent).
type Machines interface {
	// Start starts a VM, paused if that is desired; status.Exists if it runs.
	Start(ctx context.Context, vm *pb.VM) error
	// Stop ends a VM; status.NotFound if it does not run.
	Stop(ctx context.Context, name string, force bool) error
	Pause(ctx context.Context, name string) error
	Resume(ctx context.Context, name string) error
}

// Meta is what a keeper needs of the metadata service (meta/client).
type Meta interface {
	Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
	Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error)
}

// Config is what a keeper works with.
type Config struct {
	Host     string
	Machines Machines
	Migrator Migrator // nil: VMs move by stop and start only
	Meta     Meta
	Look     func()           // has the next heartbeat go now; nil: it comes in its turn
	Epoch    func() uint64    // in which guests may run here (meta/state); nil: this host has no guard
	Log      *slog.Logger     // nil: slog.Default()
	Now      func() time.Time // nil: time.Now
}

const (
	defaultQuantumMs = 60_000
	startWait        = 60 * time.Second
	stopWait         = 60 * time.Second // for a guest to shut down by itself before it is ended
	bindWait         = 10 * time.Second
	heldWait         = time.Minute // for another host to let a volume go; longer than a lease
)

// Keeper carries out on one host what was decided for its VMs: starts and stops
// them, and gives batch VMs their turns. It hears of it in the answers to the
// host's heartbeats, and acts on nothing else, so that a lost answer is repaired
// by the next.
type Keeper struct {
	cfg  Config
	wake chan struct{}
	wg   sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	latest *pb.RenewReply
	busy   map[string]bool // VMs being started or stopped
	held   map[string]held // VMs that wait for a volume another host has
	ended  map[string]ends // VMs whose machines ended by themselves; ≤ the VMs this host has had
}

// New returns a keeper that has heard nothing; Run makes it act.
func New(cfg Config) *Keeper {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Keeper{cfg: cfg, wake: make(chan struct{}, 1), busy: map[string]bool{}, held: map[string]held{}, ended: map[string]ends{}}
}

// Heard brings the answer to a heartbeat. It does not wait.
func (k *Keeper) Heard(rep *pb.RenewReply) {
	if len(rep.Vms)+len(rep.NotHere) == 0 {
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

// Run acts until the context ends, and then waits for what it has begun.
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

// Act does what the answer to a heartbeat asks for, each VM's part by run, which need
// not wait for it: Run has goroutines for that, chaos/sim virtual time.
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
	k.turns(ctx, rep)
}

// step does what the VM's step asks of this host.
func (k *Keeper) step(ctx context.Context, vm *pb.VM) {
	switch {
	case vm.Queue.Step == state.StepStarting && k.rests(vm.Name):
	case vm.Queue.Step == state.StepStarting:
		k.start(ctx, vm)
	case vm.Queue.Step == state.StepEvicting && k.live(vm):
		k.bind(ctx, vm, vm.Host, "running", &pb.VMQueue{Step: state.StepMigrating, NextHost: vm.Queue.NextHost, Cold: true, Reason: vm.Queue.Reason})
	case vm.Queue.Step == state.StepEvicting:
		k.evict(ctx, vm)
	case k.cfg.Migrator == nil:
	case vm.Queue.Step == state.StepMigrating:
		k.migrate(ctx, vm)
	case vm.Queue.Step == state.StepSwitched && vm.Host != k.cfg.Host:
		k.settle(ctx, vm)
	case vm.Queue.Step == state.StepReturning:
		k.comeBack(ctx, vm)
	case vm.Queue.Step == state.StepLanded:
		_ = k.land(ctx, vm) // it has logged why not
	}
}

// live reports whether a VM that has to leave is to be moved with its memory: the
// host it goes to is known, and that was not tried in vain.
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

func (k *Keeper) end(vm string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.busy, vm)
}

// bind commits where a VM is. A lost race is no error: the next heartbeat tells.
func (k *Keeper) bind(ctx context.Context, vm *pb.VM, host, desired string, q *pb.VMQueue) bool {
	_, err := k.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: host, Desired: desired, Queue: q}}})
	if err != nil && !errors.Is(err, status.Conflict) && ctx.Err() == nil {
		k.cfg.Log.Warn("a VM's step is not noted", "vm", vm.Name, "err", err)
	}
	return err == nil
}

// Rebooted hears that a machine ended because its host was restarted: it is
// started again here, if nobody has started it elsewhere. status.Unavailable: to be told
// again, as metadata does not answer.
func (k *Keeper) Rebooted(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, bindWait)
	defer cancel()
	rep, err := k.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if errors.Is(err, status.NotFound) {
		return nil
	}
	if err != nil || len(rep.Vms) != 1 {
		return status.Errorf(status.Unavailable, "VM %s is not started again yet, as metadata does not say whether it is still here: %w", name, err)
	}
	vm := rep.Vms[0]
	queue := &pb.VMQueue{Step: state.StepStarting, Reason: "host " + k.cfg.Host + " was restarted"}
	switch step := vm.GetQueue().GetStep(); {
	case vm.Host != k.cfg.Host || vm.Desired != "running" || step != "" && step != state.StepStarting:
		return nil
	case step == state.StepStarting: // the last process's report that it runs may still arrive: a new revision refuses it
		queue = vm.Queue
	}
	if !k.bind(ctx, vm, vm.Host, "running", queue) {
		return status.Errorf(status.Unavailable, "that VM %s is to start again is not noted", name)
	}
	return nil
}

// ours returns a VM that is to run here and on whose way nobody is; else nil.
func (k *Keeper) ours(ctx context.Context, name string) *pb.VM {
	if vm := k.here(ctx, name); vm.GetDesired() == "running" && vm.GetQueue().GetStep() == "" {
		return vm
	}
	return nil // also if it was removed, or is to be seen in `cairn vm ls`
}
