// This file cancels live migrations.

package vmops

import (
	"context"
	"errors"

	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CancelMigration stops a VM's live migration, and returns the VM once it has settled on its source
// host. It fails if the VM has already switched over.
func (s VMService) CancelMigration(ctx context.Context, name string) (*VM, error) {
	vm, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	from := vm.Host
	switch step := vm.GetQueue().GetStep(); {
	case state.MigrationCancelled(vm): // a repeated command
	case step == state.StepSwitched || step == state.StepLanded:
		return nil, tooLateToCancel(vm)
	case !cancellable(vm) && step != state.StepReturning:
		return nil, status.Errorf(status.Conflict, "VM %s is not being live-migrated: `cairn vm show %s` shows its state", name, name)
	}
	for vm.Host == from && (cancellable(vm) || vm.GetQueue().GetStep() == state.StepReturning) {
		// Conflict means that the source has not begun to send yet, or that the step is changing.
		if err := s.requestCancel(ctx, vm); err != nil && !errors.Is(err, status.Conflict) {
			return nil, err
		}
		if linux.Sleep(ctx, movePoll) != nil {
			return nil, status.Errorf(status.Timeout, "the migration of VM %s has not ended yet: check it with `cairn vm show %s`", name, name)
		}
		if vm, err = s.Get(ctx, name); err != nil {
			return nil, err
		}
	}
	if vm.Host != from || vm.GetQueue().GetStep() != "" {
		return nil, tooLateToCancel(vm)
	}
	s.Say("VM %s stays on host %s", name, from)
	if h, err := s.Meta.Host(ctx, from); err == nil && Evacuating(h.Host) {
		s.Say("host %s is being evacuated and will migrate it again later; `cairn host resume %s` ends that", from, from)
	}
	w := s.View(ctx, vm)
	return &w, nil
}

// cancellable reports whether a VM's memory is being sent, or is about to be.
func cancellable(vm *pb.VM) bool {
	q := vm.GetQueue()
	return q.GetStep() == state.StepMigrating || q.GetStep() == state.StepEvicting && q.NextHost != "" && !q.Cold && !q.Sliced
}

func tooLateToCancel(vm *pb.VM) error {
	return status.Errorf(status.Conflict, "it is too late to cancel the migration of VM %s: `cairn vm show %s` shows where it is now", vm.Name, vm.Name)
}

// requestCancel leaves a migration that has begun to its source host, because only that knows
// whether the guest is paused and must be resumed.
func (s VMService) requestCancel(ctx context.Context, vm *pb.VM) error {
	if vm.Queue.Step == state.StepEvicting {
		return s.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: vm.Host, Desired: "running",
			Queue: &pb.VMQueue{Reason: state.CancelledBy + s.Who}}}})
	}
	return metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.CancelMigration, &pb.CancelMigrationRequest{Vm: vm.Name, Who: s.Who})
}

// Evacuating reports whether the leader moves a host's VMs away.
func Evacuating(h *pb.Host) bool { return h.Drained || state.Away(h) && !h.KeepsVms }
