// This file cancels live migrations.

package keeper

import (
	"context"
	"errors"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// cancelledBy is the error of a migration that this user has cancelled.
type cancelledBy string

func (who cancelledBy) Error() string { return "cancelled by " + string(who) }

// Cancel makes a live migration from this host fail, without a move by stop and start in its place.
// It returns status.Conflict unless the VM's memory is being sent. It does not wait for the outcome.
func (k *Keeper) Cancel(name, who string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	cancel := k.sending[name]
	if cancel == nil {
		return status.Errorf(status.Conflict, "host %s is not sending the memory of VM %s", k.cfg.Host, name)
	}
	cancel(cancelledBy(who))
	return nil
}

// send sends a VM's memory. It fails if Cancel has succeeded meanwhile.
func (k *Keeper) send(ctx context.Context, vm *pb.VM) error {
	ctx, stop := context.WithTimeout(ctx, sendWait)
	defer stop()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	k.mu.Lock()
	k.sending[vm.Name] = cancel
	k.mu.Unlock()
	err := k.cfg.Migrator.Send(ctx, vm, vm.Queue.NextHost)
	k.mu.Lock()
	delete(k.sending, vm.Name)
	k.mu.Unlock()
	if who := cancelledBy(""); errors.As(context.Cause(ctx), &who) {
		return who
	}
	return err
}
