// This file assigns a VM's CPU, and records whether it runs with KVM.

package state

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// supervisionFormat is the first state version with CPU flags, recorded accelerators, migrations of paused
// VMs, and pending starts and stops.
const supervisionFormat = 8

// lacksCPU is the part of Lacks that compares CPUs.
func lacksCPU(p *pb.HostPlatform, hw *pb.VMHardware) string {
	if p == nil || hw == nil {
		return ""
	}
	if vendor := cpuspec.Vendor(p.HostCpu); hw.CpuVendor != "" && cpuspec.HasKVM(p) && vendor != hw.CpuVendor {
		return fmt.Sprintf("has a CPU of %s, and the VM's is of %s", vendor, hw.CpuVendor)
	}
	return cpuspec.Lacks(p, hw.CpuModel, hw.CpuFlags)
}

// platforms returns those of the hosts that can run VMs, including hosts that are down.
func (a *apply) platforms() (all []*pb.HostPlatform) {
	for _, h := range Hosts(a.kv) {
		if h.Platform != nil && h.Platform.Problem == "" {
			all = append(all, h.Platform)
		}
	}
	return all
}

// defaultPlatforms returns the platforms that count towards defaults: those with KVM, if there are any.
func (a *apply) defaultPlatforms() []*pb.HostPlatform {
	all := a.platforms()
	if FormatOf(a.kv) < supervisionFormat || !slices.ContainsFunc(all, cpuspec.HasKVM) {
		return all
	}
	return slices.DeleteFunc(all, func(p *pb.HostPlatform) bool { return !cpuspec.HasKVM(p) })
}

// chooseCPU resolves and checks a user's choice of a CPU. old is the VM as it was, or nil.
func (a *apply) chooseCPU(old *pb.VM, hw *pb.VMHardware) (err error) {
	was := old.GetHardware()
	if hw.CpuModel == was.GetCpuModel() && slices.Equal(hw.CpuFlags, was.GetCpuFlags()) {
		return nil
	}
	if FormatOf(a.kv) >= supervisionFormat {
		if hw.CpuVendor != "" && hw.CpuModel != was.GetCpuModel() { // an older client has passed on what it does not know
			hw.CpuVendor, hw.CpuFlags = "", nil
		}
		if err := cpuspec.CheckFlags(hw.CpuFlags); err != nil {
			return status.Errorf(status.Invalid, "%w", err)
		}
		if hw.CpuModel == DefaultHardware {
			a.setDefaultCPU(hw, a.typicalPlatform(old))
		}
		if hw.CpuModel == DefaultHardware {
			hw.CpuModel, _ = a.choose("CPU model", DefaultHardware, (*pb.HostPlatform).GetCpuModels) // refuses only names
		}
		if len(hw.CpuFlags) > 0 && hw.CpuModel != "max" { // hosts can run that, but users call it "host"
			return a.checkCPU(hw)
		}
	}
	if hw.CpuModel != was.GetCpuModel() && hw.CpuModel != HostCPU {
		hw.CpuModel, err = a.choose("CPU model", hw.CpuModel, (*pb.HostPlatform).GetCpuModels)
	}
	return err
}

// checkCPU refuses a CPU that no host can run.
func (a *apply) checkCPU(hw *pb.VMHardware) error {
	all := append(a.defaultPlatforms(), a.platforms()...)
	if len(all) == 0 || slices.ContainsFunc(all, func(p *pb.HostPlatform) bool { return lacksCPU(p, hw) == "" }) {
		return nil
	}
	hosts := Hosts(a.kv)
	example := slices.IndexFunc(hosts, func(h *pb.Host) bool { return proto.Equal(h.Platform, all[0]) })
	return status.Errorf(status.Invalid, "no host supports this CPU: host %s %.200s; `cairn host show HOST -o json` lists a host's models and flags",
		hosts[example].Name, lacksCPU(all[0], hw))
}

// typicalPlatform returns a platform with the vendor of a VM's host, or else of its CPU, or else of most hosts.
func (a *apply) typicalPlatform(vm *pb.VM) (best *pb.HostPlatform) {
	if p := HostByName(a.kv, vm.GetHost()).GetPlatform(); cpuspec.HasKVM(p) {
		return p
	}
	count := map[string]int{}
	for _, p := range a.defaultPlatforms() {
		vendor := cpuspec.Vendor(p.HostCpu)
		if p.CpuFlags == "" {
			continue
		}
		if vendor == vm.GetHardware().GetCpuVendor() {
			return p
		}
		if count[vendor]++; count[vendor] > count[cpuspec.Vendor(best.GetHostCpu())] {
			best = p
		}
	}
	return best
}

// setDefaultCPU gives hw the default CPU for hosts like own, if there is one.
func (a *apply) setDefaultCPU(hw *pb.VMHardware, own *pb.HostPlatform) {
	if model, flags := cpuspec.Default(own, a.platforms(), hw.CpuFlags); model != "" {
		hw.CpuVendor, hw.CpuModel, hw.CpuFlags = cpuspec.Vendor(own.HostCpu), model, flags
	}
}

// pinCPU is the part of pinHardware that concerns the CPU.
func (a *apply) pinCPU(vm *pb.VM) {
	hw := vm.Hardware
	if FormatOf(a.kv) >= supervisionFormat {
		if a.noteAccelerator(vm); hw.CpuModel == "" {
			a.setDefaultCPU(hw, HostByName(a.kv, vm.Host).GetPlatform())
		}
	}
	if hw.CpuModel == "" {
		hw.CpuModel = a.best(vm.Host, (*pb.HostPlatform).GetCpuModels)
	}
}

func (a *apply) noteAccelerator(vm *pb.VM) {
	if hw := vm.Hardware; hw.Accelerator != cpuspec.KVM {
		hw.Accelerator = HostByName(a.kv, vm.Host).GetPlatform().GetAccelerator()
	}
}

// beginSupervision is the migration to supervisionFormat. It also clears what an older leader has stored unchecked.
func (a *apply) beginSupervision() {
	kvm := slices.ContainsFunc(a.platforms(), cpuspec.HasKVM)
	for _, vm := range VMs(a.kv) {
		if vm.StartPending, vm.StopPending = false, nil; vm.Hardware != nil {
			vm.Hardware.CpuVendor, vm.Hardware.CpuFlags, vm.Hardware.Accelerator = "", nil, ""
			if a.noteAccelerator(vm); kvm && vm.Host == "" && vm.Hardware.MachineType != "" { // it has run, presumably with KVM
				vm.Hardware.Accelerator = cpuspec.KVM
			}
		}
		put(a.kv, key(tVM, vm.Name), vm)
	}
}
