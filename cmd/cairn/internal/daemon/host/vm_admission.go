// This file checks calls that start, resume or enlarge a machine against the metadata. Any user of
// the VM may make them, so the caller's word is not enough.

package host

import (
	"context"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// vmHere reads the definition of a VM, which must be assigned to this host and not stopped.
func (c *control) vmHere(ctx context.Context, name string) (*pb.VM, error) {
	if err := c.ready(ctx); err != nil {
		return nil, err
	}
	vm, err := c.vm(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case vm.Desired == "stopped":
		return nil, status.Errorf(status.NotFound, "VM %s is stopped: start it with `cairn vm start %[1]s`", name)
	case vm.Host != c.h.cfg.Name:
		return nil, status.Errorf(status.Conflict, "VM %s is assigned to host %s, not to %s", name, vm.Host, c.h.cfg.Name)
	}
	return vm, nil
}

// vmToRun is vmHere for a call that lets the guest run. During a migration or a pause between time
// slices, only the VM supervisor decides that.
func (c *control) vmToRun(ctx context.Context, name string) (*pb.VM, error) {
	vm, err := c.vmHere(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case vm.GetQueue().GetSliced():
		return nil, status.Errorf(status.Conflict, "VM %s is waiting for its time slice, and resumes automatically", name)
	}
	return vm, state.CheckNotMoving(vm)
}

// machineReports describes the machines that run here. It returns nil until those of the previous
// process have been adopted.
func (h *Host) machineReports() (names []string, reports *pb.MachineReports) {
	select {
	case <-h.adopted:
	default:
		return nil, nil
	}
	reports = &pb.MachineReports{Machines: h.vms.Reports()}
	for _, m := range reports.Machines {
		names = append(names, m.Vm)
	}
	return names, reports
}

// machineReport implements keeper.Config.Report.
func (h *Host) machineReport(name string) *pb.MachineReport {
	_, reports := h.machineReports()
	for _, m := range reports.GetMachines() {
		if m.Vm == name {
			return m
		}
	}
	return nil
}
