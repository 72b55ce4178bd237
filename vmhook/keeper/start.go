// This file starts the VMs bound to this host and stops those that must leave it.

package keeper

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// held records a start that is waiting for a volume.
type held struct {
	revision uint64
	since    time.Time
}

// start starts a VM that was bound to this host. Transient failures are retried at the next
// heartbeat. For permanent failures, see startFailed.
func (k *Keeper) start(ctx context.Context, vm *pb.VM) {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	if k.cfg.Epoch != nil && vm.HostEpoch < k.cfg.Epoch() {
		k.bind(ctx, vm, vm.Host, "running", vm.Queue) // fails if the VM was moved in the meantime; otherwise the next heartbeat starts it
		return
	}
	def := proto.Clone(vm).(*pb.VM)
	if vm.Queue.Sliced {
		def.Desired = "paused"
	}
	err := k.cfg.Machines.Start(ctx, def)
	if !errors.Is(err, status.Held) {
		k.mu.Lock()
		delete(k.held, vm.Name)
		k.mu.Unlock()
	}
	switch {
	case errors.Is(err, status.Exists) && !k.HasDisks(ctx, vm):
		k.cfg.Log.Warn("stopping a stale machine from before the VM left this host; the VM starts afterwards", "vm", vm.Name)
		if err := k.cfg.Machines.Stop(ctx, vm.Name, true); err != nil && !errors.Is(err, status.NotFound) {
			k.cfg.Log.Error("cannot stop the stale machine", "vm", vm.Name, "err", err)
		}
	case err == nil || errors.Is(err, status.Exists):
		if !k.bind(ctx, vm, vm.Host, "running", &pb.VMQueue{Sliced: vm.Queue.Sliced, Reason: vm.Queue.Reason}) {
			k.unwanted(ctx, vm.Name)
		}
	case errors.Is(err, status.Unavailable), errors.Is(err, status.Timeout), errors.Is(err, status.Shutdown), ctx.Err() != nil,
		errors.Is(err, status.Held) && k.waits(vm):
		k.cfg.Log.Warn("cannot start a VM yet; will retry", "vm", vm.Name, "err", err)
	default:
		k.cfg.Log.Error("cannot start a VM", "vm", vm.Name, "err", err)
		k.startFailed(ctx, vm, err)
	}
}

// HasDisks reports whether this host still holds the volumes of a machine that runs here. If not,
// another host may have written to them, and the guest must not continue.
func (k *Keeper) HasDisks(ctx context.Context, vm *pb.VM) bool {
	for _, name := range append([]string{vm.Volume}, vm.Disks...) {
		if name == "" {
			continue
		}
		rep, err := k.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}})
		if err == nil && len(rep.Volumes) == 1 && rep.Volumes[0].HolderHost != k.cfg.Host {
			return false
		}
	}
	return true
}

// waits reports whether to retry starting a VM whose volume is attached to another host. A host
// that has come back soon releases the volumes of VMs that were moved away.
func (k *Keeper) waits(vm *pb.VM) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	h := k.held[vm.Name]
	if h.revision != vm.Revision {
		maps.DeleteFunc(k.held, func(_ string, h held) bool { return k.cfg.Now().Sub(h.since) > 10*heldWait }) // stopped or removed meanwhile
		h = held{vm.Revision, k.cfg.Now()}
		k.held[vm.Name] = h
	}
	if k.cfg.Now().Sub(h.since) < heldWait {
		return true
	}
	delete(k.held, vm.Name)
	return false
}

// evict stops a VM that must leave this host, and binds it to its next host or queues it. A guest that does
// not shut down stays.
func (k *Keeper) evict(ctx context.Context, vm *pb.VM) {
	err := k.shutDown(ctx, vm.Name, stopWait)
	if errors.Is(err, status.Timeout) && ctx.Err() == nil {
		k.stay(ctx, vm)
		return
	}
	if err != nil && !errors.Is(err, status.NotFound) {
		k.cfg.Log.Error("cannot stop an evicted VM", "vm", vm.Name, "err", err)
		return // the next heartbeat retries
	}
	ctx, cancel := context.WithTimeout(ctx, bindWait)
	defer cancel()
	if next := vm.Queue.NextHost; next != "" && k.bind(ctx, vm, next, "running", &pb.VMQueue{Step: state.StepStarting, Reason: vm.Queue.Reason}) {
		return
	}
	k.bind(ctx, vm, "", "running", &pb.VMQueue{Step: state.StepQueued, Reason: vm.Queue.Reason})
}

// stay gives up the eviction of a VM whose guest has not shut down.
func (k *Keeper) stay(ctx context.Context, vm *pb.VM) {
	ctx, cancel := context.WithTimeout(ctx, bindWait)
	defer cancel()
	if vm.Queue.Sliced { // it was resumed to shut down
		if err := k.cfg.Machines.Pause(ctx, vm.Name); err != nil {
			k.cfg.Log.Warn("cannot pause a batch VM that has not shut down", "vm", vm.Name, "err", err)
			return // the next heartbeat retries
		}
	}
	purpose := "for the move to host " + vm.Queue.NextHost
	if vm.Queue.NextHost == "" {
		purpose = "to make room for a VM of higher priority"
	}
	k.bind(ctx, vm, vm.Host, "running", &pb.VMQueue{Sliced: vm.Queue.Sliced, Stayed: true, Reason: shorten(fmt.Sprintf(
		"its guest has not shut down within %v %s: `cairn vm stop %s --force` forces it off", stopWait, purpose, vm.Name))})
}
