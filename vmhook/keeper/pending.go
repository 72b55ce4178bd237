// This file completes the starts and stops that users have begun, if their commands are interrupted.

package keeper

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// takeoverAfter leaves a command the time to get from one of its steps to the next.
	takeoverAfter = 5 * time.Second
	// recordWait is short, because a user must be able to stop a VM without the metadata service.
	recordWait = 3 * time.Second
	noteWait   = time.Second
)

// takeover is a pending start or stop that nobody seems to carry out.
type takeover struct {
	revision uint64
	since    time.Time
	cancel   context.CancelFunc // not nil while the keeper carries it out
}

// call keeps the keeper from taking over a VM's start or stop until done is called.
func (k *Keeper) call(name string) (done func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if t := k.pending[name]; t != nil && t.cancel != nil {
		t.cancel()
	}
	delete(k.pending, name)
	k.calls[name]++
	return func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.calls[name]--; k.calls[name] == 0 {
			delete(k.calls, name)
		}
	}
}

// StartFor runs a user's start of a VM, or another call that needs its machine, and then records that
// nothing is pending.
func (k *Keeper) StartFor(ctx context.Context, name string, start func() error) error {
	defer k.call(name)()
	err := start()
	if err == nil || errors.Is(err, status.Exists) {
		k.recordStart(ctx, name)
	}
	return err
}

// recordStart remembers a failure, so that an earlier stop is not carried out after all.
func (k *Keeper) recordStart(ctx context.Context, name string) {
	if k.record(ctx, name, &pb.BindVM{Started: true}, func(vm *pb.VM) bool { return vm.StartPending || vm.StopPending != nil }) {
		k.unrecorded.Delete(name)
	} else {
		k.unrecorded.Store(name, true)
	}
}

// StopFor records a user's stop of a VM, and then stops its machine. The user marks the VM as stopped.
// It reports whether it has cut the guest's power.
func (k *Keeper) StopFor(ctx context.Context, name string, how *pb.StopOrder) (forced bool, err error) {
	defer k.call(name)()
	k.unrecorded.Delete(name)
	// Each change makes a migration start over, so repeated stops could hold up an evacuation.
	k.record(ctx, name, &pb.BindVM{Stop: how}, func(vm *pb.VM) bool { return vm.StopPending == nil || !state.InMotion(vm) })
	return k.stop(ctx, name, how)
}

// stop forces a guest off when the order's own time is over, but not because ctx has ended.
func (k *Keeper) stop(ctx context.Context, name string, how *pb.StopOrder) (forced bool, err error) {
	event := "VM " + name + ": forced off"
	if wait := time.Duration(how.TimeoutMs) * time.Millisecond; wait > 0 {
		if err := k.shutDown(ctx, name, wait); !errors.Is(err, status.Timeout) || ctx.Err() != nil {
			return false, err
		}
		event += fmt.Sprintf(", because its guest has not shut down within %v", wait)
	}
	soon, cancel := context.WithTimeout(ctx, stopWait)
	defer cancel()
	if err := k.cfg.Machines.Stop(soon, name, true); err != nil {
		return false, err
	}
	note, cancel := context.WithTimeout(context.WithoutCancel(ctx), noteWait)
	defer cancel()
	if _, err := k.cfg.Meta.Do(note, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: event}}}); err != nil {
		k.cfg.Log.Warn("cannot log an event", "event", event, "err", err)
	}
	return true, nil
}

// shutDown asks a guest to power off, and returns status.Timeout if it still runs after wait.
func (k *Keeper) shutDown(ctx context.Context, name string, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return k.cfg.Machines.Stop(ctx, name, false)
}

// record tries to commit a bind that changes only what is pending. It fails before state version 8.
func (k *Keeper) record(ctx context.Context, name string, b *pb.BindVM, needed func(*pb.VM) bool) (ok bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordWait)
	defer cancel()
	for range 3 {
		vm := k.here(ctx, name)
		if vm == nil || !needed(vm) {
			return vm != nil
		}
		b.Vm, b.Revision, b.Host, b.Desired, b.Queue = name, vm.Revision, vm.Host, vm.Desired, vm.Queue
		if _, err := k.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: b}}); !errors.Is(err, status.Conflict) {
			return err == nil
		}
	}
	return false
}

// completePending takes over those of the VMs that have waited for takeoverAfter.
func (k *Keeper) completePending(ctx context.Context, vms []*pb.VM, run func(func())) {
	var due []func()
	k.mu.Lock()
	maps.DeleteFunc(k.pending, func(name string, t *takeover) bool {
		return t.cancel == nil && !slices.ContainsFunc(vms, func(vm *pb.VM) bool { return vm.Name == name && vm.Revision == t.revision })
	})
	for _, vm := range vms {
		switch t := k.pending[vm.Name]; {
		case k.calls[vm.Name] > 0:
		case t == nil:
			k.pending[vm.Name] = &takeover{revision: vm.Revision, since: k.cfg.Now()}
		case t.cancel == nil && k.cfg.Now().Sub(t.since) >= takeoverAfter:
			ctx, cancel := context.WithCancel(ctx)
			t.cancel = cancel
			due = append(due, func() {
				defer cancel()
				k.complete(ctx, vm)
				k.mu.Lock()
				defer k.mu.Unlock()
				t.cancel = nil
			})
		}
	}
	k.mu.Unlock()
	for _, f := range due {
		run(f)
	}
}

// complete leaves any failure to a later heartbeat.
func (k *Keeper) complete(ctx context.Context, vm *pb.VM) {
	switch _, started := k.unrecorded.Load(vm.Name); {
	case k.here(ctx, vm.Name).GetRevision() != vm.Revision: // the heartbeat reply is outdated
	case vm.StopPending != nil && (!started || k.cfg.Report(vm.Name) == nil):
		if _, err := k.stop(ctx, vm.Name, vm.StopPending); err == nil || errors.Is(err, status.NotFound) {
			k.bind(ctx, vm, "", "stopped", &pb.VMQueue{Reason: "its host has completed an interrupted stop"})
		}
	case vm.Desired == "running" && k.cfg.Report(vm.Name) == nil:
		k.bind(ctx, vm, vm.Host, "running", &pb.VMQueue{Step: state.StepStarting, Reason: "its host completes an interrupted start"})
	default:
		k.recordStart(ctx, vm.Name)
	}
}
