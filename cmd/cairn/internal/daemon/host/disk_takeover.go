package host

import (
	"context"
	"errors"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A guest whose disk was taken over by another host does not know what is written there. If the
// volume were attached here again, the guest would resume with a cached file system that no longer
// matches the disk. The host therefore terminates the VM, which then restarts as after any other
// exit.

// volumeClosed is called when a volume is no longer served here.
func (h *Host) volumeClosed(volume string) {
	h.forgetHandovers(volume)
	h.nbd.Drop(volume)
	if vm := h.vms.UserOf(volume); vm != "" {
		go h.terminateIfTakenOver(h.ctx, vm, volume)
	}
}

// terminateIfTakenOver terminates a VM if another host holds its volume. It retries until the
// metadata service responds.
func (h *Host) terminateIfTakenOver(ctx context.Context, vm, volume string) {
	by, err := h.takenBy(ctx, vm, volume)
	for ; err != nil; by, err = h.takenBy(ctx, vm, volume) {
		if errors.Is(err, status.NotFound) || linux.Sleep(ctx, exitReportRetry) != nil {
			return
		}
	}
	if by == "" {
		return
	}
	h.log.Warn("terminating a VM whose disk was taken over", "vm", vm, "volume", volume, "by", by)
	if err := h.vms.End(ctx, vm, "host "+by+" has taken over its volume "+volume); err != nil && !errors.Is(err, status.NotFound) {
		h.log.Error("cannot terminate a VM whose disk was taken over", "vm", vm, "err", err)
	}
}

// takenBy returns the other host that holds a volume of a VM assigned to this host. It returns ""
// if this host or none holds it, or if the VM is being moved, in which case its volumes move with
// it.
func (h *Host) takenBy(ctx context.Context, name, volume string) (string, error) {
	c := &control{h: h}
	vm, err := c.vm(ctx, name)
	if err != nil {
		return "", err
	}
	v, err := h.meta.Volume(ctx, volume)
	if err != nil {
		return "", err
	}
	now, err := c.vm(ctx, name)
	if err != nil {
		return "", err
	}
	if now.Revision != vm.Revision {
		return "", status.Errorf(status.Conflict, "VM %s was changed meanwhile", name)
	}
	return taker(vm, v, h.cfg.Name), nil
}

// writtenElsewhere reports whether another host may have written to a volume since a local guest
// began to use it in epoch began. An epoch of 0 means unknown.
func writtenElsewhere(v *pb.Volume, here string, began uint32) bool {
	return began > 0 && v.WriterEpoch > 0 && (v.WriterHost != here || v.WriterEpoch > began)
}

// epochOf returns the epoch of a volume's attachment on this host, or 0 if it is not attached here.
func (h *Host) epochOf(volume string) uint32 {
	v, err := h.gw.Volume(volume)
	if err != nil {
		return 0
	}
	return uint32(v.Info().Epoch)
}

// taker is takenBy for one consistent view of the VM and the volume. A temporary attachment for a
// command is not a takeover.
func taker(vm *pb.VM, v *pb.Volume, here string) string {
	if vm.Host != here || vm.GetQueue().GetStep() != "" || v.HolderHost == here || v.Borrowed || v.Maintenance {
		return ""
	}
	return v.HolderHost
}
