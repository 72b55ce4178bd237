package state

import (
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// This file enforces tenants' vCPU and memory quotas, from state version 6 on. Every VM that is not
// stopped counts, even while it waits for a host. A running VM counts with the size of its machine.
//
//	R tenant 0 vm  empty: the VM counts against the tenant's quotas
const tOfTenant = 'R'

func counts(vm *pb.VM) bool {
	return vm != nil && vm.GetNeeds().GetTenant() != "" && vm.Desired != "stopped"
}

func vmCountKey(vm *pb.VM) []byte { return key(tOfTenant, vm.Needs.Tenant, "\x00", vm.Name) }

// countVMs builds the table during the upgrade to state version 6.
func (a *apply) countVMs() {
	for _, vm := range VMs(a.kv) {
		if counts(vm) {
			a.kv.Set(vmCountKey(vm), []byte{})
		}
	}
}

// checkVMSizes refuses to start or grow a VM beyond its tenant's quotas.
func checkVMSizes(kv KV, old, vm *pb.VM) error {
	format := FormatOf(kv)
	size := func(vm *pb.VM) (uint64, uint64) {
		if cpus, memory := Counted(vm); format >= 7 {
			return uint64(cpus), memory
		}
		return uint64(vm.GetCpus()), vm.GetMemoryBytes()
	}
	cpus, memory := size(vm)
	hadCPUs, hadMemory := size(old)
	if format < 6 || !counts(vm) || counts(old) && cpus <= hadCPUs && memory <= hadMemory && old.Needs.Tenant == vm.Needs.Tenant {
		return nil
	}
	tenant := vm.Needs.Tenant
	t := tenantNamed(kv, tenant)
	if t.GetCpuQuota() == 0 && t.GetMemoryQuotaBytes() == 0 {
		return nil
	}
	for _, o := range indexed(kv, key(tOfTenant, tenant, "\x00")) {
		if o.Name == vm.Name {
			continue
		}
		c, m := size(o)
		if format >= 7 {
			m = min(m, math.MaxUint64-memory) // the sum must not wrap around
		}
		cpus, memory = cpus+c, memory+m
	}
	return checkVMTotals(t, cpus, memory)
}

// CheckRestartQuota predicts whether the quotas of tenant t let a VM start with the size of vm, once it
// is stopped. all may include that VM, and those of other tenants.
func CheckRestartQuota(t *pb.Tenant, vm *pb.VM, all []*pb.VM) error {
	cpus, memory := uint64(vm.Cpus), vm.MemoryBytes
	for _, o := range all {
		if counts(o) && o.Needs.Tenant == t.Name && o.Name != vm.Name {
			c, m := Counted(o)
			cpus, memory = cpus+uint64(c), memory+min(m, math.MaxUint64-memory)
		}
	}
	return checkVMTotals(t, cpus, memory)
}

func checkVMTotals(t *pb.Tenant, cpus, memory uint64) error {
	tenant := t.Name
	if q := uint64(t.CpuQuota); q > 0 && cpus > q {
		return reason.Errorf(&pb.Reason{Code: pb.Reason_VM_QUOTA, Tenant: tenant},
			status.NoSpace, "tenant %s would have VMs with %d vCPUs, over its quota of %d: stop some, or raise the quota with `cairn tenant set`", tenant, cpus, q)
	}
	if q := t.MemoryQuotaBytes; q > 0 && memory > q {
		return reason.Errorf(&pb.Reason{Code: pb.Reason_VM_QUOTA, Tenant: tenant},
			status.NoSpace, "tenant %s would have VMs with %s of memory, over its quota of %s: stop some, or raise the quota with `cairn tenant set`", tenant, ids.FormatSize(memory), ids.FormatSize(q))
	}
	return nil
}

// IsOverVMQuota reports whether a command was refused by checkVMSizes, so that no other host helps.
func IsOverVMQuota(err error) bool {
	return reason.Is(err, pb.Reason_VM_QUOTA)
}

// checkUnused refuses to move a volume to another tenant while its current tenant has it attached,
// or while a VM of any tenant but the new one uses it, whose data the new tenant could read.
func (a *apply) checkUnused(v *pb.Volume, tenant string) error {
	if v.Tenant != "" && v.HolderSession != "" && !v.Maintenance {
		return inUse(v, "")
	}
	for _, vm := range VMs(a.kv) {
		if counts(vm) && vm.Needs.Tenant != tenant && slices.ContainsFunc(append([]string{vm.Volume}, vm.Disks...), func(d string) bool { return d != "" && VolumeByName(a.kv, d).GetId() == v.Id }) {
			return status.Errorf(status.Held, "volume %s is a disk of VM %s of tenant %s: run `cairn vm stop %s` first", v.Name, vm.Name, vm.Needs.Tenant, vm.Name)
		}
	}
	return nil
}
