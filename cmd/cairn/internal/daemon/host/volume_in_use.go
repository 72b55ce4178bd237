package host

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A volume is not taken from a client that has it open. An operation that would do so fails with the
// names of the clients, and requires --force.

const workWait = 6 * time.Second // how long to wait for a command that has borrowed the volume

// inUse builds the refusal; out describes how to override it.
func inUse(volume, host string, by []string, out string) error {
	const most = 4
	if n := len(by); n > most {
		by = append(by[:most:most], "others")
	}
	return status.Errorf(status.Held, "volume %s is in use on host %s by %s: stop that first, or %s", volume, host, strings.Join(by, ", "), out)
}

// idle returns an error if a client has a volume open on this host, or a command has
// borrowed it.
func (h *Host) idle(ctx context.Context, volume, out string) error {
	if err := h.noClients(ctx, volume, out); err != nil {
		return err
	}
	for end := time.Now().Add(workWait); ctx.Err() == nil; linux.Sleep(ctx, 20*time.Millisecond) {
		by := h.gw.Borrowers(volume)
		if len(by) == 0 {
			return nil
		}
		if time.Now().After(end) {
			for i := range by {
				by[i] = "a cairn command of " + by[i]
			}
			return inUse(volume, h.cfg.Name, by, out)
		}
	}
	return nil
}

// UnusedVolume implements pb.HostControlServer. For a volume, the clients of its snapshots count
// too.
func (c *control) UnusedVolume(ctx context.Context, r *pb.VolumeRef) (*pb.HostReply, error) {
	by := c.h.nbd.Using(ctx, func(name string) bool {
		volume, _ := ids.ParseName(name)
		return name == r.Volume || volume == r.Volume
	})
	if len(by) > 0 {
		return reply(inUse(r.Volume, c.h.cfg.Name, by, "use --force")), nil
	}
	if vm := c.h.vms.UserOf(r.Volume); vm != "" { // a running VM counts even if its guest is idle
		return reply(status.Errorf(status.Held, "volume %s is a disk of VM %s, which is running on host %s: release it with `cairn vm stop %s`, or use --force", r.Volume, vm, c.h.cfg.Name, vm)), nil
	}
	return reply(nil), nil
}

// noClients returns an error if a client has a volume open on this host. Unlike idle
// it ignores borrowers, because the calling command is one.
func (h *Host) noClients(ctx context.Context, volume, out string) error {
	by := h.nbd.Using(ctx, func(name string) bool { return name == volume })
	if by = append(by, h.vhost.Using(volume)...); len(by) > 0 {
		return inUse(volume, h.cfg.Name, by, out)
	}
	return nil
}

// holderIdle checks with a volume's current holder that the volume is not in use. A holder that
// does not respond counts as idle.
func (h *Host) holderIdle(ctx context.Context, volume string) error {
	v, err := h.meta.Volume(ctx, volume)
	if err != nil || v.HolderHost == "" || v.HolderHost == h.cfg.Name || v.Maintenance || v.Borrowed {
		return err
	}
	return h.meta.Unused(ctx, volume, v.HolderHost)
}

func hasDisk(vm *pb.VM, volume string) bool {
	return vm.Volume == volume || slices.Contains(vm.Disks, volume)
}
