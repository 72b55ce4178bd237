// This file implements the calls that change a running VM, and freezes guests' file systems for
// snapshots.

package host

import (
	"context"
	"errors"

	"github.com/cairnstore/cairn/proto/pb"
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
		rep.Status, rep.Detail = uint32(status.Of(err)), err.Error()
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
// the snapshot is only crash-consistent.
func (h *Host) freeze(ctx context.Context, volume string) {
	vm := h.vms.UserOf(volume)
	if vm == "" {
		return
	}
	if err := h.vms.Freeze(ctx, vm); err != nil && !errors.Is(err, status.Unsupported) {
		h.log.Warn("cannot freeze the guest's file systems; the snapshot is only crash-consistent", "vm", vm, "volume", volume, "err", err)
	}
}

// thaw thaws the guest's file systems, and returns the VM's name if they were still frozen.
func (h *Host) thaw(volume string) string {
	vm := h.vms.UserOf(volume)
	if vm == "" || !h.vms.Thaw(vm) {
		return ""
	}
	return vm
}
