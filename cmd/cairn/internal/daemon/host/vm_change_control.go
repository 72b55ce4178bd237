// This file implements the calls that change a running VM, and freezes guests' file systems for
// snapshots.

package host

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// ChangeVM implements pb.HostControlServer.
func (c *control) ChangeVM(ctx context.Context, r *pb.VMRef) (*pb.ChangeVMReply, error) {
	rep := &pb.ChangeVMReply{}
	vm, err := c.vmHere(ctx, r.Vm)
	if err == nil {
		rep.Later, err = c.h.vms.Change(ctx, vm)
	}
	if err != nil {
		rep.Status, rep.Detail, rep.Reason = uint32(status.Of(err)), err.Error(), reason.Attached(err)
	}
	return rep, nil
}

// UnplugVM implements pb.HostControlServer.
func (c *control) UnplugVM(ctx context.Context, r *pb.UnplugVMRequest) (*pb.HostReply, error) {
	_, err := c.vmHere(ctx, r.Vm)
	if err == nil {
		err = c.h.vms.Unplug(ctx, r.Vm, r.Disk)
	}
	return reply(err), nil
}

// freeze freezes the file systems of the guest that uses a volume, for a snapshot. If that fails,
// the snapshot is only crash-consistent. The reply names the VM, as FrozenVm too if it is frozen now.
func (h *Host) freeze(ctx context.Context, volume string) *pb.CutReply {
	rep := &pb.CutReply{RunningVm: h.vms.UserOf(volume)}
	if rep.RunningVm == "" {
		return rep
	}
	switch err := h.vms.Freeze(ctx, rep.RunningVm); {
	case err == nil:
		rep.FrozenVm = rep.RunningVm
	case !errors.Is(err, status.Unsupported):
		h.log.Warn("cannot freeze the guest's file systems; the snapshot is only crash-consistent", "vm", rep.RunningVm, "volume", volume, "err", err)
		rep.FreezeProblem = fmt.Sprintf("the freeze failed: %.300q", status.Plain(err)) // the guest has written part of it
	}
	return rep
}

// thaw thaws the guest's file systems, and returns the VM's name if they were still frozen.
func (h *Host) thaw(volume string) string {
	vm := h.vms.UserOf(volume)
	if vm == "" || !h.vms.Thaw(vm) {
		return ""
	}
	return vm
}
