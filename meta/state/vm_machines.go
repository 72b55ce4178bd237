// This file compares the QEMU processes that hosts report with what the metadata counts for them.

package state

import (
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Counted returns the vCPUs and memory that a VM holds: those of its machine, or those of its
// definition if they are larger.
func Counted(vm *pb.VM) (cpus uint32, memoryBytes uint64) {
	return max(vm.GetCpus(), vm.GetMachineCpus()), max(vm.GetMemoryBytes(), vm.GetMachineMemoryBytes())
}

// Oversized reports whether a machine, which may be nil, is larger than what its VM holds. It is
// false during a scheduling step, which may be about to replace the machine.
func Oversized(vm *pb.VM, m *pb.MachineReport) bool {
	cpus, memory := Counted(vm)
	return vm.GetQueue().GetStep() == "" && (m.GetCpus() > cpus || m.GetMemoryBytes() > memory)
}

// recordMachine carries the size of a VM's machine over to its new definition. Callers cannot set
// it. Before state version 7, only an update with a revision recorded it.
func (a *apply) recordMachine(old, vm *pb.VM, hasRevision bool) {
	if FormatOf(a.kv) < 6 {
		return
	}
	vm.MachineCpus, vm.MachineMemoryBytes, vm.OverheadBytes = old.GetMachineCpus(), old.GetMachineMemoryBytes(), old.GetOverheadBytes()
	always := FormatOf(a.kv) >= 7
	switch {
	case always && !(bound(old) && bound(vm)):
		vm.MachineCpus, vm.MachineMemoryBytes = 0, 0
	case bound(old) && (always || hasRevision): // a running VM keeps its resources until it is restarted
		vm.MachineCpus, vm.MachineMemoryBytes = Counted(old)
	}
}

// CheckNotMoving refuses to start, pause, resume or reboot a VM that is on its way to another host.
// Until it has arrived, only the VM supervisors decide whether its guest runs.
func CheckNotMoving(vm *pb.VM) error {
	if !InMotion(vm) && vm.GetQueue().GetStep() != StepEvicting {
		return nil
	}
	return status.Errorf(status.Conflict, "VM %s is moving to another host: retry when `cairn vm show %[1]s` says that it has arrived", vm.Name)
}

// checkTenantMove leaves a tenant only one change to a VM that is moving: to stop it. Any other would
// end the move, or make its next step lose the compare-and-set.
func (a *apply) checkTenantMove(old, vm *pb.VM) error {
	if !a.byTenant || vm.Desired == "stopped" || FormatOf(a.kv) < 7 {
		return nil
	}
	return CheckNotMoving(old)
}

// HasVMQuota reports whether a VM's tenant has a vCPU or memory quota.
func HasVMQuota(kv KV, vm *pb.VM) bool {
	t := one[pb.Tenant](kv, key(tTenant, vm.GetNeeds().GetTenant()))
	return t.GetCpuQuota() > 0 || t.GetMemoryQuotaBytes() > 0
}

// EverRestored reports whether the state descends from a backup, and may therefore lack VMs that
// hosts still run.
func EverRestored(kv KV) bool { return kv.Get(restoredKey) != nil || len(lostIDs(kv)) > 0 }
