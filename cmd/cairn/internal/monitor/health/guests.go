// This file reports guests that do not run although they have a QEMU process, hosts without KVM, and VMs that
// cannot fail over.

package health

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// stalledGuest returns at most one entry.
func stalledGuest(vm *pb.VM, host *pb.HostStatusReply) []DownVM {
	machines := host.GetMachineReports().GetMachines()
	i := slices.IndexFunc(machines, func(m *pb.MachineReport) bool { return m.Vm == vm.Name })
	if i < 0 || vm.Desired != "running" {
		return nil
	}
	m, why := machines[i], machines[i].Trouble
	if why == "" && m.State == "paused" && vm.GetQueue().GetStep() == "" && !vm.GetNeeds().GetBatch() {
		why = "it is paused" // as after an interrupted `cairn vm pause`
	}
	d := DownVM{Name: vm.Name, What: "is not running on host " + vm.Host + ": " + why}
	switch {
	case why == "":
		return nil
	case m.State == "io-error":
		d.Code, d.Severity, d.Next = "vm-waits-for-disk", Critical, "resolve the problem of its volume; the guest then resumes automatically"
	case m.State == "unreachable":
		d.Code, d.Severity, d.What = "vm-unresponsive", Critical, "may not be running on host "+vm.Host+": "+why
		d.Next = fmt.Sprintf("resolve any problem of its volumes; if there is none, run `cairn vm stop %[1]s --force` and `cairn vm start %[1]s`", vm.Name)
	default:
		d.Code, d.Severity = "vm-halted", Warning
		d.Next = fmt.Sprintf("`cairn vm resume %[1]s` lets it go on, and `cairn vm reset %[1]s` boots it again", vm.Name)
	}
	return []DownVM{d}
}

func latestCrashes(hosts map[string]*pb.HostStatusReply) map[string]*pb.GuestFailure {
	byVM := map[string]*pb.GuestFailure{}
	for _, h := range hosts {
		for _, f := range h.GetGuestFailures() {
			if f.UnixNs > byVM[f.Vm].GetUnixNs() {
				byVM[f.Vm] = f
			}
		}
	}
	return byVM
}

// crashedGuest returns at most one entry. f may be nil.
func crashedGuest(vm *pb.VM, f *pb.GuestFailure) []DownVM {
	if f.GetUnixNs() <= vm.CreatedUnixNs || vm.GetQueue().GetCrashedOn() != "" {
		return nil
	}
	return []DownVM{{Name: vm.Name, Severity: Notice, What: "crashed at " + units.Time(f.UnixNs) + ": " + f.Why,
		Next: fmt.Sprintf("`cairn vm show %s` shows whether it runs again; this notice ends after an hour", vm.Name)}}
}

// kvmHealth names the hosts that have QEMU but no KVM, unless the cluster has never used KVM.
func kvmHealth(w *Cluster) (out []Finding) {
	if !slices.ContainsFunc(w.Hosts, func(h Host) bool { return cpuspec.HasKVM(h.platform) }) &&
		!slices.ContainsFunc(w.VMs, func(vm *pb.VM) bool { return vm.GetHardware().GetAccelerator() == cpuspec.KVM }) {
		return nil
	}
	for _, h := range w.Hosts {
		if h.WithoutKVM != "" {
			out = append(out, Finding{Severity: Notice, What: "host " + h.Name + " cannot use KVM: " + h.WithoutKVM,
				Means: "it could only emulate guests, so it gets none that another host can run with KVM",
				Next:  "enable virtualization in its firmware, and load the module kvm_intel or kvm_amd; the host notices that within a minute"})
		}
	}
	return out
}

// failoverHealth names the VMs that no other host with KVM could start, as when an update has removed a CPU flag there.
func failoverHealth(w *Cluster) []Finding {
	hosts := slices.DeleteFunc(slices.Clone(w.Hosts), func(h Host) bool { return !cpuspec.HasKVM(h.platform) })
	var names []string
	for _, vm := range w.VMs {
		takesOver := func(h Host) bool { return h.Name != vm.Host && state.Lacks(h.platform, vm) == "" }
		if vm.Host != "" && len(hosts) > 1 && vm.GetHardware().GetAccelerator() == cpuspec.KVM && !slices.ContainsFunc(hosts, takesOver) {
			names = append(names, vm.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []Finding{{Severity: Notice, What: "no other host can start these VMs: " + units.Some(names), Means: "they cannot fail over",
		Next: "`cairn place explain VM` says what each host lacks; for a CPU flag, run `cairn vm set VM --cpu default`, and for a vendor, " +
			"add such a host or choose a model that all hosts can run"}}
}
