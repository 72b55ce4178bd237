// This file shuts guests down because their host's machine is shutting down.

package agent

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// haltDetachWait limits the detach of a halted machine's volumes, for which there may be no quorum.
const haltDetachWait = 5 * time.Second

// RefuseStarts makes the agent refuse to start or receive any more machines.
func (a *Agent) RefuseStarts() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.refusing = true
}

// Halt shuts a guest down, and forces it off at ctx's deadline. It reports whether it had to. The
// machine's record stays, so that the next agent reports it as Rebooted. Halt needs no metadata service.
func (a *Agent) Halt(ctx context.Context, name string) (forced bool, err error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return false, err
	}
	unsaved := e.m.MarkHalted() // without it, the next boot still shows in the record
	if ctx.Err() == nil {
		if err = e.stop(ctx, false, Asked); e.m.Exit() != "" {
			return e.m.Exit() != machine.PoweredOff && ctx.Err() != nil, errors.Join(unsaved, err)
		}
	}
	if errors.Is(err, status.Timeout) {
		err = nil
	}
	return true, errors.Join(unsaved, err, e.stop(ctx, true, Asked))
}

// release detaches the volumes of a machine that has exited, and forgets it. For a halted machine, the
// next agent does what is left of that.
func (a *Agent) release(e *vm) error {
	if !e.m.Halted() {
		return errors.Join(a.detach(e.volumes.all()), e.m.Forget())
	}
	ctx, cancel := context.WithTimeout(context.Background(), haltDetachWait)
	defer cancel()
	var all sync.WaitGroup
	for _, name := range e.volumes.all() {
		all.Go(func() {
			if err := a.cfg.Volumes.Detach(ctx, name); err != nil && !errors.Is(err, status.NotFound) {
				a.cfg.Log.Info("a volume stays attached until the host is back", "vm", e.name, "volume", name, "err", err)
			}
		})
	}
	all.Wait()
	return nil
}

// Idle reports whether no machine is starting, running or being cleaned up.
func (a *Agent) Idle() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.vms) == 0
}

// StopSending lets a guest go on after Send, instead of Finish. Unlike GoBack, it needs no metadata
// service.
func (a *Agent) StopSending(ctx context.Context, name string) error {
	return a.with(ctx, name, (*machine.Machine).GoBack)
}
