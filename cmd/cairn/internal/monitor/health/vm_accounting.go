// This file reports QEMU processes that the metadata does not count, and tenants whose VMs exceed
// their quotas.

package health

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// VMAccounting compares the machines in the hosts' replies with the VMs, and the VMs with their
// tenants' quotas.
func VMAccounting(vms []*pb.VM, said map[string]*pb.HostStatusReply, tenants []Tenant) (out []Finding) {
	byName, cpus, memory := map[string]*pb.VM{}, map[string]uint64{}, map[string]uint64{}
	for _, vm := range vms {
		if byName[vm.Name] = vm; vm.Desired != "stopped" {
			c, m := state.Counted(vm)
			cpus[vm.GetNeeds().GetTenant()] += uint64(c)
			memory[vm.GetNeeds().GetTenant()] += m
		}
	}
	for _, host := range slices.Sorted(maps.Keys(said)) {
		out = append(out, uncountedMachines(host, said[host], byName)...)
	}
	for _, t := range tenants {
		over := func(uses, quota string) {
			out = append(out, Finding{Code: "vms-over-quota", Subject: t.Name, Severity: Warning, What: fmt.Sprintf("the VMs of tenant %s have %s, over its quota of %s", t.Name, uses, quota),
				Means: "they keep running, but none of its VMs can start or grow", Next: "stop some of them, or raise the quota with `cairn tenant set TENANT --cpus COUNT --memory SIZE`"})
		}
		if t.CPUQuota > 0 && cpus[t.Name] > uint64(t.CPUQuota) {
			over(fmt.Sprintf("%d vCPUs", cpus[t.Name]), fmt.Sprint(t.CPUQuota))
		}
		if t.MemoryQuota > 0 && memory[t.Name] > t.MemoryQuota {
			over(ids.FormatSize(memory[t.Name])+" of memory", ids.FormatSize(t.MemoryQuota))
		}
	}
	return out
}

func uncountedMachines(host string, said *pb.HostStatusReply, vms map[string]*pb.VM) (out []Finding) {
	sizes := map[string]*pb.MachineReport{}
	for _, m := range said.GetMachineReports().GetMachines() {
		sizes[m.Vm] = m
	}
	for _, name := range said.GetMachines() {
		f := Finding{Code: "vm-unknown", Source: "hosts/" + host, Affected: []string{"VM " + name}, Severity: Warning, What: fmt.Sprintf("host %s runs VM %s, ", host, name), Means: "placement and quotas do not count all of its vCPUs and memory"}
		switch vm, m := vms[name], sizes[name]; {
		case vm == nil:
			f.What += "which the metadata does not know"
			f.Next = fmt.Sprintf("the host keeps it only if it may be newer than a restored metadata backup; `cairn vm stop %s --force` ends it", name)
		case vm.GetQueue().GetNextHost() == host || vm.GetQueue().GetStep() != "":
			continue // it is being moved
		case !state.HasMachine(vm, host):
			f.What += "which is not assigned to it"
			f.Code, f.Next = "vm-misplaced", "the host ends it within seconds or, after a metadata restore, once you have run `cairn volume trust --all`"
		case state.Oversized(vm, m):
			f.What += fmt.Sprintf("which has %d vCPUs and %s of memory, more than its definition", m.Cpus, ids.FormatSize(m.MemoryBytes))
			f.Code, f.Next = "vm-oversized", fmt.Sprintf("run `cairn vm set %s --cpus %d --memory %d`, or stop and start it", name, m.Cpus, m.MemoryBytes)
		default:
			continue
		}
		out = append(out, f)
	}
	return out
}
