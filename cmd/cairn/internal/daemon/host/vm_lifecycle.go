// This file connects the VM supervisor (keeper) to the launcher, and reports VM exits to the
// metadata service.

package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
	"github.com/cairnstore/cairn/vmhook/keeper"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// keptVMs wraps the host's launcher. Its methods wait until the VMs of the previous process have
// been adopted.
type keptVMs struct{ h *Host }

func (k keptVMs) known(ctx context.Context) error { return (&control{h: k.h}).ready(ctx) }

// Start implements keeper.Machines.
func (k keptVMs) Start(ctx context.Context, vm *pb.VM) error {
	if err := k.known(ctx); err != nil {
		return err
	}
	return k.h.startVM(ctx, vm)
}

// Stop implements keeper.Machines.
func (k keptVMs) Stop(ctx context.Context, name string, force bool) error {
	if err := k.known(ctx); err != nil {
		return err
	}
	return k.h.vms.Stop(ctx, name, force)
}

// Pause implements keeper.Machines.
func (k keptVMs) Pause(ctx context.Context, name string) error {
	if err := k.known(ctx); err != nil {
		return err
	}
	return k.h.vms.Pause(ctx, name)
}

// Resume implements keeper.Machines.
func (k keptVMs) Resume(ctx context.Context, name string) error {
	if err := k.known(ctx); err != nil {
		return err
	}
	return k.h.vms.Resume(ctx, name)
}

// hasVM returns an error for a VM that has left this host, or that has returned and must be
// restarted.
func (h *Host) hasVM(ctx context.Context, name string) error {
	rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if errors.Is(err, status.NotFound) {
		return status.Errorf(status.Fenced, "VM %s no longer exists", name)
	}
	if err != nil {
		return err
	}
	if vm := rep.Vms[0]; vm.Host != h.cfg.Name || vm.Desired == "stopped" || vm.GetQueue().GetStep() == state.StepStarting && !h.keeper.HasDisks(ctx, vm) {
		return status.Errorf(status.Fenced, "VM %s has left this host, and its disks may have changed", name)
	}
	began, err := h.vms.Epochs(ctx, name)
	if err != nil {
		return err
	}
	for _, volume := range append([]string{rep.Vms[0].Volume}, rep.Vms[0].Disks...) {
		if v, err := h.meta.Volume(ctx, volume); err == nil && writtenElsewhere(v, h.cfg.Name, began[volume]) {
			why := fmt.Sprintf("volume %s was written on another host while this host's daemon was down", volume)
			go func() {
				if err := h.vms.End(h.ctx, name, why); err != nil && !errors.Is(err, status.NotFound) {
					h.log.Error("cannot terminate a VM whose disk has changed", "vm", name, "err", err)
				}
			}()
			return status.Errorf(status.Fenced, "VM %s: %s", name, why)
		} else if err != nil && !errors.Is(err, status.NotFound) {
			return err
		}
		by, err := h.takenBy(ctx, name, volume)
		if err != nil {
			return err
		}
		if by != "" {
			go h.terminateIfTakenOver(h.ctx, name, volume)
			return status.Errorf(status.Fenced, "host %s has taken over volume %s of VM %s", by, volume, name)
		}
	}
	return nil
}

// vmEnded is called when a VM's process exits.
func (h *Host) vmEnded(name, why string) {
	h.migrations.ended(name)
	switch why {
	case agent.Asked: // the caller that stopped the VM decides what happens next
	case agent.Rebooted:
		h.reportExit(name, func(ctx context.Context) error { return h.keeper.Rebooted(ctx, name) })
	default:
		end := keeper.End{Why: why, Off: why == machine.PoweredOff, Orderly: why == machine.Quit || why == machine.Signalled}
		end.Crashed = slices.ContainsFunc(h.vms.Failures(), func(f *pb.GuestFailure) bool { return f.Vm == name && f.Why == why })
		h.reportExit(name, func(ctx context.Context) error { return h.keeper.Ended(ctx, name, end) })
	}
}

// exitReportRetry is the interval between attempts to record a VM's exit.
const exitReportRetry = time.Second

// reportExit records a VM's exit in the metadata. After a failure it retries in the background
// until it succeeds or the VM is running again.
func (h *Host) reportExit(name string, note func(context.Context) error) {
	noted := func(ctx context.Context) bool {
		if note(ctx) != nil {
			return false
		}
		h.vms.Forget(name)
		return true
	}
	if noted(context.Background()) {
		return
	}
	go func() {
		for linux.Sleep(h.ctx, exitReportRetry) == nil {
			if _, err := h.vms.Show(h.ctx, name); err == nil || noted(h.ctx) {
				return
			}
		}
	}()
}

// fillHeartbeat adds the running VMs to a heartbeat, once they have been adopted.
func (h *Host) fillHeartbeat(req *pb.RenewRequest) {
	req.Machines, req.MachineReports = h.machineReports()
	req.ShuttingDown, req.Evacuate = h.shutdown.begun.Load(), h.shutdown.evacuating.Load()
	if len(req.Machines) > 0 {
		req.Running = h.vms.Running(h.platform.Load())
	}
	req.AuditEnd = h.audit.End()
	req.Tasks = h.worker.tasks()
	req.Contents = h.contents()
}

// heard passes on the work that a heartbeat's reply assigns.
func (h *Host) heard(rep *pb.RenewReply) {
	h.stateVersion.Store(rep.StateVersion)
	h.compression.Store(&compressionOrders{rep.Compression, rep.ThickShares})
	h.marks.heard(rep)
	h.keeper.Heard(rep)
	h.worker.assign(rep.Tasks)
	h.vmDirs.disposals.Store(rep.VmDisposals)
}

// relayVersion is the first state version whose releases all serve the relay of a TPM.
const relayVersion = 9

func (h *Host) relaysTPM() bool { return h.stateVersion.Load() >= relayVersion }

// serveVM serves a VM's disks on its own socket.
func (h *Host) serveVM(l net.Listener, has func(volume string) bool) {
	go h.served("NBD server of a VM", func() error { return h.nbd.ServeWhere(l, has) })
}
