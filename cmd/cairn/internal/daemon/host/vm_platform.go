// This file registers which VMs this host can run.

package host

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// probeDelay keeps the probe of QEMU from competing with the volumes of a restarted host, which
// registers its previous platform meanwhile.
const probeDelay = 2 * time.Second

// watchPlatform registers the host again whenever QEMU, the firmware or swtpm changes.
func (h *Host) watchPlatform(ctx context.Context) {
	registered := h.platform.Load()
	if registered != nil && registered.Problem == "" && linux.Sleep(ctx, probeDelay) != nil {
		return
	}
	var logged *pb.HostPlatform
	h.vms.WatchPlatform(ctx, func(p *pb.HostPlatform) error {
		if !proto.Equal(p, logged) {
			h.logPlatform(p)
			logged = p
		}
		if proto.Equal(p, registered) {
			return nil
		}
		registered = nil // until the outcome is known
		h.platform.Store(p)
		err := h.introduce(ctx)
		if err == nil {
			registered = p
		} else if ctx.Err() == nil {
			h.log.Warn("cannot register which VMs this host can run; will retry", "err", err)
		}
		return err
	})
}

func (h *Host) logPlatform(p *pb.HostPlatform) {
	switch {
	case p.Problem == "":
		h.log.Info("this host can run VMs", "qemu", p.QemuPath, "version", p.QemuVersion, "accelerator", p.Accelerator, "firmware", strings.Join(p.Firmware, ","), "tpm", p.Tpm)
	case p.QemuPath == "" && h.cfg.QEMU == "": // normal for a host that only serves storage
		h.log.Info("this host runs no VMs", "why", p.Problem)
	default:
		h.log.Error("this host cannot run VMs", "why", p.Problem)
	}
}
