// This file applies a VM's restart policy, with backoff, after its machine has exited.

package keeper

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	endsMax    = 5 // this many exits within endsWithin mark the VM as crashed
	endsWithin = 10 * time.Minute
)

// restartBackoff delays a restart, by more with each exit.
var restartBackoff = retry.Backoff{First: time.Second, Max: time.Minute}

// End describes the exit of a machine that this host did not stop.
type End struct {
	Why     string
	Off     bool // the guest shut down
	Orderly bool // QEMU was told to quit
	Crashed bool // the guest has crashed
}

// exitHistory holds the recent exit times of a VM's machines and the earliest time of its next
// start. It is lost when the host process restarts.
type exitHistory struct {
	at   []time.Time // 0 < len(at) ≤ endsMax
	next time.Time
}

// Ended handles a machine that has exited on its own. The VM is marked stopped if its guest shut
// down or it is a batch VM, which has then finished. Other VMs are restarted on this host. The
// caller must retry on status.Unavailable, which means that the metadata service is unreachable or
// another operation on the VM is in progress.
func (k *Keeper) Ended(ctx context.Context, name string, end End) error {
	ctx, cancel := context.WithTimeout(ctx, bindWait)
	defer cancel()
	rep, err := k.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if errors.Is(err, status.NotFound) {
		return nil
	}
	if err != nil || len(rep.Vms) != 1 {
		return status.Errorf(status.Unavailable, "VM %s has exited, but its metadata cannot be read: %w", name, err)
	}
	vm := rep.Vms[0]
	if vm.Host != k.cfg.Host || vm.Desired != "running" {
		return nil
	}
	if vm.GetQueue().GetStep() != "" {
		return status.Errorf(status.Unavailable, "VM %s exited while it was %s", name, vm.Queue.Step)
	}
	host, q := k.afterEnd(vm, end)
	desired := "running"
	if host == "" {
		desired = "stopped"
	}
	if !k.bind(ctx, vm, host, desired, q) {
		return status.Errorf(status.Unavailable, "cannot record the exit of VM %s", name)
	}
	if k.cfg.Look != nil && host != "" { // the next heartbeat reply starts it
		time.AfterFunc(k.backoffLeft(name), k.cfg.Look)
	}
	return nil
}

// afterEnd decides whether a VM is restarted on this host or stopped.
func (k *Keeper) afterEnd(vm *pb.VM, end End) (host string, q *pb.VMQueue) {
	how := vm.GetNeeds().GetRestart()
	if end.Crashed && how == state.RestartNever {
		return "", &pb.VMQueue{CrashedOn: k.cfg.Host, Reason: shorten("crashed: " + end.Why)}
	}
	if end.Off || vm.GetNeeds().GetBatch() || how == state.RestartNever || how == state.RestartOnFailure && end.Orderly {
		return "", &pb.VMQueue{Reason: shorten("ended: " + end.Why)}
	}
	now := k.cfg.Now()
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.ended, func(_ string, e exitHistory) bool { return now.Sub(e.next) > endsWithin })
	e := k.ended[vm.Name]
	for len(e.at) > 0 && now.Sub(e.at[0]) > endsWithin {
		e.at = e.at[1:]
	}
	e.at = append(e.at, now)
	if len(e.at) >= endsMax {
		delete(k.ended, vm.Name)
		return "", &pb.VMQueue{CrashedOn: k.cfg.Host, Reason: shorten(fmt.Sprintf("crashed: exited %d times within %v; last exit: %s", endsMax, endsWithin, end.Why))}
	}
	wait := restartBackoff.After(len(e.at) - 1)
	e.next = now.Add(wait)
	k.ended[vm.Name] = e
	return k.cfg.Host, &pb.VMQueue{Step: state.StepStarting, Reason: shorten(fmt.Sprintf("ended; restarting in %v: %s", wait, end.Why))}
}

// inBackoff reports whether a VM that has exited must still wait before its restart.
func (k *Keeper) inBackoff(name string) bool { return k.backoffLeft(name) > 0 }

func (k *Keeper) backoffLeft(name string) time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.ended[name].next.Sub(k.cfg.Now())
}
