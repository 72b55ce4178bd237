// This file registers which VMs this host can run.

package host

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// probeDelay keeps the probe of QEMU from competing with the volumes of a restarted host, which
// registers its previous platform meanwhile.
const probeDelay = 2 * time.Second

// firstReportWait limits how long a QEMU that hangs, or a lost quorum, delays a host's readiness.
const firstReportWait = 20 * time.Second

// startPlatformWatch starts watchPlatform. If the cluster does not know this host's platform yet, it
// waits for the first report. Without one, the cluster would accept any CPU model, start VMs here
// without pinning their hardware, and refuse to migrate VMs here.
func (h *Host) startPlatformWatch(ctx context.Context) {
	known := h.platform.Load() != nil
	waiting, reported := context.WithTimeout(ctx, firstReportWait)
	defer reported()
	h.background(func(ctx context.Context) { h.watchPlatform(ctx, reported) })
	if known {
		return
	}
	if <-waiting.Done(); errors.Is(waiting.Err(), context.DeadlineExceeded) {
		h.log.Warn("this host has not reported yet which VMs it can run; check that QEMU works and that the metadata service is up")
	}
}

// watchPlatform registers the host again whenever QEMU, the firmware or swtpm changes, and then
// calls reported.
func (h *Host) watchPlatform(ctx context.Context, reported func()) {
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
			reported()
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

// checkKVM refuses to emulate a guest that has run with KVM, unless no host has KVM.
func (h *Host) checkKVM(ctx context.Context, vm *pb.VM) error {
	if vm.GetHardware().GetAccelerator() != cpuspec.KVM {
		return nil
	}
	why := h.vms.WithoutKVM(true)
	if why == "" {
		return nil
	}
	hosts, err := h.meta.Hosts(ctx)
	if slices.ContainsFunc(hosts, func(o *pb.HostState) bool { return o.Host.Name != h.cfg.Name && cpuspec.HasKVM(o.Host.Platform) }) {
		return platform.Fault(status.Errorf(status.NotFound, "VM %s runs with KVM, which host %s cannot use (%s): start it on another host", vm.Name, h.cfg.Name, why))
	}
	return err
}
