// This file stops and reboots VMs. A guest loses its power only if the request says so.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// StopVM describes the shutdown of a VM.
type StopVM struct {
	request.Sets `kind:"guest"`

	VM      string        `json:"-" path:"name" doc:"name of the VM"`
	Force   bool          `json:"force,omitempty" flag:"force" doc:"force the VM off without a guest shutdown"`
	Timeout *request.Span `json:"timeout,omitempty" flag:"timeout" shown:"1m0s" doc:"time for the guest to shut down; only if you give it, the VM is then forced off"`
}

// ShutdownWait returns the time that a guest gets to shut down.
func ShutdownWait(timeout *request.Span) time.Duration {
	return admin.ValueOr(timeout, request.Span(DefaultShutdownTimeout)).Duration()
}

func checkShutdownTimeout(timeout *request.Span) error {
	if wait := ShutdownWait(timeout); wait < time.Millisecond || wait > time.Hour {
		return status.Errorf(status.Invalid, "--timeout %v must be between 1ms and 1h; to skip the guest shutdown, use --force or `cairn vm reset`", wait)
	}
	return nil
}

// Validate checks what needs no cluster.
func (r StopVM) Validate() error { return checkShutdownTimeout(r.Timeout) }

// Stop stops a VM.
func (s VMService) Stop(ctx context.Context, r StopVM) error {
	if err := r.Validate(); err != nil {
		return err
	}
	if r.Force {
		return s.StopWithin(ctx, r.VM, true, 0)
	}
	return s.StopWithin(ctx, r.VM, r.Timeout != nil, ShutdownWait(r.Timeout))
}

// StopWithin gives a VM's guest the time wait to shut down. With force it then cuts the power, and otherwise it fails.
func (s VMService) StopWithin(ctx context.Context, name string, force bool, wait time.Duration) error {
	vm, err := s.Get(ctx, name)
	if wait == 0 && errors.Is(err, status.NotFound) {
		return s.stopUnknown(ctx, name, err)
	}
	if err != nil {
		return err
	}
	if vm.Host == "" {
		s.Say("VM %s is stopped", name)
		if vm.Desired == "stopped" && vm.GetQueue().GetCrashedOn() == "" && len(vm.GetQueue().GetFailedStarts()) == 0 {
			return nil
		}
		return s.setDesired(ctx, name, "stopped", "", nil) // it was waiting for a host
	}
	begun := time.Now()
	forced, err := s.askGuest(ctx, vm, pb.HostControlClient.StopVM, force, wait)
	if errors.Is(err, errStillOn) {
		err = s.withdrawStop(ctx, vm, wait)
	}
	switch status.Of(err) {
	case status.OK, status.NotFound:
		if left := wait - time.Since(begun); !force || left >= time.Millisecond {
			if moved, err := s.movedOn(ctx, vm); err != nil {
				return err
			} else if moved {
				return s.StopWithin(ctx, name, force, max(left, time.Millisecond))
			}
		}
		if forced {
			s.Say("VM %s was forced off, because its guest has not shut down within %s", name, units.Span(wait))
		}
		return s.setDesired(ctx, name, "stopped", "", nil)
	case status.Unavailable:
		if h, uerr := s.Meta.Host(ctx, vm.Host); uerr != nil || h.Up {
			return errors.Join(err, uerr) // the host may only be restarting
		}
		if !force {
			return status.Errorf(status.Unavailable, "the guest of VM %s cannot be asked to shut down, because host %s is down: wait for the host, or run `cairn vm stop %[1]s --force`", name, vm.Host)
		}
		if werr := s.setDesired(ctx, name, "stopped", "", nil); werr != nil {
			return errors.Join(err, werr)
		}
		s.Say("VM %s is marked as stopped, but its host %s is down. If the VM is still running there, it is "+
			"forced off when the host returns. Until then its volumes stay attached there; `cairn volume detach` or "+
			"`cairn volume attach --takeover` fences that host", name, vm.Host)
		return nil
	}
	return err
}

var errStillOn = errors.New("the guest has not shut down")

// never is the timeout of a request that must not cut a guest's power.
const never = 100 * 365 * 24 * time.Hour

// askGuest has a VM's host stop or reboot it. After wait, the host cuts the power if force is set, and
// otherwise askGuest returns errStillOn.
//
// Without force, the call has no deadline and is cancelled instead: a host of 1.2.0 cuts the power at
// the call's deadline too.
func (s VMService) askGuest(ctx context.Context, vm *pb.VM, call metaclient.HostCall[*pb.VMRef, *pb.HostReply], force bool, wait time.Duration) (forced bool, err error) {
	if force {
		rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, call, &pb.VMRef{Vm: vm.Name, Force: wait == 0, TimeoutMs: wait.Milliseconds()})
		return rep.GetForced(), err
	}
	h, err := s.Meta.Host(ctx, vm.Host)
	if err != nil {
		return false, err
	}
	if !h.Up {
		return false, status.Errorf(status.Unavailable, "host %s is down: see `cairn status` for details", vm.Host)
	}
	open, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { cancel(ctx.Err()) })()
	defer time.AfterFunc(wait, func() { cancel(errStillOn) }).Stop()
	if _, err = metaclient.CallHost(open, s.Meta, h.Host, call, &pb.VMRef{Vm: vm.Name, TimeoutMs: never.Milliseconds()}); err != nil {
		err = cmp.Or(context.Cause(open), err)
	}
	return false, err
}

// withdrawWait limits the call that ends a stop, which a hung QEMU may not answer.
const withdrawWait = 10 * time.Second

// withdrawStop returns a VM whose guest has not shut down to its earlier state, so that its host stops
// pressing the power button. It returns status.NotFound if the guest has just powered off.
func (s VMService) withdrawStop(ctx context.Context, vm *pb.VM, waited time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, withdrawWait)
	defer cancel()
	call := pb.HostControlClient.ResumeVM
	if vm.Desired == "paused" || vm.GetQueue().GetSliced() {
		call = pb.HostControlClient.PauseVM
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, call, &pb.VMRef{Vm: vm.Name})
	if status.Kind(rep.GetStatus()) == status.NotFound {
		return err
	}
	if err != nil {
		s.Say("warning: host %s may keep asking the guest to shut down: %s", vm.Host, status.Plain(err))
	}
	return status.Errorf(status.Conflict, "the guest of VM %s has not shut down within %s, and its power is still on: retry if it is slow, or force it off with `cairn vm stop %[1]s --force`",
		vm.Name, units.Span(waited))
}

// landingWait limits the wait for the last steps of a migration.
const landingWait = 30 * time.Second

// movedOn reports whether a VM has gone to another host since was, so that the end of its old QEMU process
// says nothing about its guest. It waits for the guest to run there.
func (s VMService) movedOn(ctx context.Context, was *pb.VM) (bool, error) {
	for end := time.Now().Add(landingWait); ; _ = linux.Sleep(ctx, movePoll) { // Get notices the end of ctx
		vm, err := s.Get(ctx, was.Name)
		if err != nil || vm.Host == "" || vm.Host == was.Host {
			return false, err
		}
		if step := vm.GetQueue().GetStep(); step != state.StepSwitched && step != state.StepLanded || time.Now().After(end) {
			return true, nil
		}
	}
}

// RebootVM describes the reboot of a VM.
type RebootVM struct {
	request.Acts

	VM      string        `json:"-" path:"name" doc:"name of the VM"`
	Timeout *request.Span `json:"timeout,omitempty" flag:"timeout" shown:"1m0s" doc:"time for the guest to shut down; only if you give it, the VM is then reset"`
}

// Validate checks what needs no cluster.
func (r RebootVM) Validate() error { return checkShutdownTimeout(r.Timeout) }

// Reboot shuts a VM's guest down and boots it again.
func (s VMService) Reboot(ctx context.Context, r RebootVM) error {
	if err := r.Validate(); err != nil {
		return err
	}
	return s.reboot(ctx, r.VM, r.Timeout != nil, ShutdownWait(r.Timeout))
}

// Reset restarts a VM immediately, without a guest shutdown.
func (s VMService) Reset(ctx context.Context, name string) error { return s.reboot(ctx, name, true, 0) }

// reboot restarts a VM on its current host; see stop for force and wait. A paused VM is running afterwards.
func (s VMService) reboot(ctx context.Context, name string, force bool, wait time.Duration) error {
	vm, err := s.Get(ctx, name)
	if err != nil {
		return err
	}
	if vm.Host == "" {
		return Stopped(vm.Name)
	}
	if err := s.RenewSeed(ctx, vm); err != nil {
		return err
	}
	if vm.Desired == "paused" && wait > 0 { // it stays running even if it does not shut down
		if err := s.Resume(ctx, name); err != nil {
			return err
		}
		vm.Desired = "running"
	}
	forced, err := s.askGuest(ctx, vm, pb.HostControlClient.RebootVM, force, wait)
	switch {
	case forced:
		s.Say("VM %s was reset, because its guest has not shut down within %s", name, units.Span(wait))
	case errors.Is(err, errStillOn):
		return status.Errorf(status.Conflict, "the guest of VM %s has not shut down within %s, and boots again if it still does: wait for that, or run `cairn vm reset %[1]s`", name, units.Span(wait))
	case errors.Is(err, status.Unavailable) && wait > 0:
		if moved, _ := s.movedOn(ctx, vm); moved { // otherwise the first error says more
			return s.reboot(ctx, name, force, wait)
		}
	}
	if err != nil || vm.Desired != "paused" {
		return err
	}
	return s.setDesired(ctx, vm.Name, "running", vm.Host, nil)
}
