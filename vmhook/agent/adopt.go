// This file adopts the VMs that kept running while the host process restarted.

package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// attachEvery is the interval between attempts to attach the volumes of an adopted machine.
const attachEvery = time.Second

// Adopt takes over the machines that an earlier host process started and reattaches their volumes.
// It returns the names of the running machines, and reports those that exited in the meantime to
// OnExit; see Forget. Failing to adopt one machine does not affect the others. Failed attaches are
// retried until the machine exits.
func (a *Agent) Adopt(ctx context.Context) ([]string, error) {
	dir, err := filepath.Abs(a.cfg.Dir)
	if err != nil {
		return nil, status.Errorf(status.IO, "VM directory: %w", err)
	}
	names, err := machine.List(dir)
	if err != nil {
		return nil, err
	}
	var adopted []string
	var waiting []*vm
	var failed error
	for _, name := range names {
		e, err := a.adopt(dir, name)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("adopt VM %s: %w", name, err))
		}
		if e != nil {
			adopted = append(adopted, name)
			if !e.m.Arriving() { // for an incoming migration, it is not yet decided whether the volumes move here
				waiting = append(waiting, e)
			}
		}
	}
	// All machines are registered by now, so attaching may take its time.
	for _, e := range waiting {
		if err := a.reattach(ctx, e); err != nil {
			failed = errors.Join(failed, fmt.Errorf("adopt VM %s: %w", e.name, err))
			a.background(func() { a.keepAttaching(e) })
		}
	}
	return adopted, failed
}

// adopt registers a running machine. It returns nil if the machine is not running.
func (a *Agent) adopt(dir, name string) (*vm, error) {
	m, err := machine.Find(dir, name)
	if errors.Is(err, status.NotFound) {
		return nil, a.reap(dir, name)
	}
	if err != nil {
		return nil, err
	}
	v := &pb.VM{Name: name}
	for _, d := range m.Spec().Disks {
		v.Disks = append(v.Disks, d.Name)
	}
	e, err := a.reserve(v)
	if err != nil {
		m.Release()
		return nil, err
	}
	// The agent now owns the machine even without its disks: it waits for them and can be stopped.
	e.m = m
	err = errors.Join(a.serveAdopted(e), a.restartNICHelpers(e), a.connect(e, m.Spec(), m.Spec().Disks...))
	a.watch(e, m)
	a.background(func() { // the guest is waiting for its disks
		if err := m.Confine(); err != nil {
			a.cfg.Log.Warn("cannot move an adopted VM into its cgroup", "vm", name, "err", err)
		}
	})
	if m.Restarting() {
		a.restartDevices(e)
	}
	return e, err
}

// reattach attaches an adopted machine's volumes, unless the machine exits first.
func (a *Agent) reattach(ctx context.Context, e *vm) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-e.m.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if a.cfg.Here != nil {
		err := a.cfg.Here(ctx, e.name)
		if errors.Is(err, status.Fenced) {
			a.cfg.Log.Warn("not attaching the disks of an adopted VM; it must be stopped", "vm", e.name, "why", err)
			return nil
		}
		if err != nil {
			return err
		}
	}
	var failed error
	for _, d := range e.m.Spec().Disks {
		if e.detached {
			return nil // the machine has exited in the meantime
		}
		uri, err := a.cfg.Volumes.Attach(ctx, d.Name)
		switch {
		case err != nil:
			failed = errors.Join(failed, fmt.Errorf("attach volume %s: %w", d.Name, err))
		case uri != d.URI && e.m.Spec().Cage == nil:
			failed = errors.Join(failed, status.Errorf(status.Conflict, "volume %s is now at %s, but the VM expects it at %s; stop and start the VM", d.Name, uri, d.URI))
		}
	}
	if failed == nil {
		e.served.Store(true)
	}
	return failed
}

// keepAttaching retries until an adopted machine has its disks. The machine may have been adopted
// before the metadata service became reachable.
func (a *Agent) keepAttaching(e *vm) {
	last := ""
	for {
		select {
		case <-time.After(attachEvery):
		case <-e.m.Done():
			return
		case <-a.ctx.Done():
			return
		}
		err := a.reattach(a.ctx, e)
		if err == nil {
			a.cfg.Log.Info("reattached the disks of an adopted VM", "vm", e.name)
			return
		}
		if text := err.Error(); text != last && a.ctx.Err() == nil && e.m.Exit() == "" {
			a.cfg.Log.Warn("an adopted VM is waiting for its disks", "vm", e.name, "err", err)
			last = text
		}
	}
}

// Rebooted is the exit reason of a machine that was running when its host was restarted.
const Rebooted = "its host was restarted"

// reap cleans up, as watch does, after a machine that exited while no host process was running. The
// machine's record stays until Forget, so that if this process ends before the exit has been handled,
// the next one reports it again.
func (a *Agent) reap(dir, name string) error {
	why := "it exited while the host process was down"
	again, berr := machine.Rebooted(dir, name)
	if again {
		why = Rebooted
	}
	volumes, err := machine.Volumes(dir, name)
	if err = errors.Join(err, berr); err != nil {
		a.report(name, why, err)
		return err
	}
	err = errors.Join(machine.RemoveDiskSocket(dir, name), a.detach(volumes))
	a.reapMu.Lock()
	a.reaped[name] = dir
	a.reapMu.Unlock()
	a.report(name, why, err)
	return err
}

// Forget deletes what is left of a machine whose exit Adopt has reported, once that exit has been
// committed to the metadata. It does nothing for other machines, including a newer one of the same name.
func (a *Agent) Forget(name string) {
	a.reapMu.Lock()
	defer a.reapMu.Unlock()
	dir, ok := a.reaped[name]
	if !ok {
		return
	}
	delete(a.reaped, name)
	if err := machine.Forget(dir, name); err != nil {
		a.cfg.Log.Error("cannot clean up after a VM that has exited", "vm", name, "err", err)
	}
}
