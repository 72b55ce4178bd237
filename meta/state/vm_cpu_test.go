package state

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
)

func cpuPlatform(accel, vendor, flags string, models ...string) *pb.HostPlatform {
	p := &pb.HostPlatform{Accelerator: accel, HostCpu: vendor + "-6-85-0", MachineTypes: []string{"pc-q35-7.2"}, CpuFlags: flags,
		AbsentCpuFlags: "hle ibpb md-clear amx", CpuModels: append(models, "Westmere")}
	for _, name := range models {
		p.Cpus = append(p.Cpus, &pb.CPUModel{Name: name, Native: true})
	}
	return p
}

// cpuHosts has two generations of Intel, an AMD host, and one without KVM.
func cpuHosts(t *testing.T, version uint32) *cluster {
	c := newYard(t, 1)
	c.raise(version)
	for i, p := range []*pb.HostPlatform{
		cpuPlatform("kvm", cpuspec.AMD, "ssbd ibpb", "EPYC"),
		cpuPlatform("kvm", cpuspec.Intel, "ssbd pcid md-clear", "Icelake", "Haswell"),
		cpuPlatform("kvm", cpuspec.Intel, "ssbd pcid", "Haswell"),
		cpuPlatform("tcg", cpuspec.AMD, "sse"),
	} {
		c.ok(registerHost(&pb.Host{Name: []string{"amd", "new", "old", "tcg"}[i], Cpus: 64, MemoryBytes: 1 << 40, Features: Features(), Platform: p}))
	}
	return c
}

func cpuOf(res *pb.Result) string {
	hw := res.GetVm().GetHardware()
	return strings.TrimSpace(fmt.Sprintln(res.Detail, hw.GetCpuVendor(), hw.GetCpuModel(), hw.GetCpuFlags()))
}

func TestFirstStartPinsTheCPUOfItsVendor(t *testing.T) {
	c := cpuHosts(t, Format)
	for _, want := range [][2]string{{"new", "GenuineIntel Haswell [+pcid +ssbd]"}, {"amd", "AuthenticAMD EPYC [+ssbd +ibpb]"}, {"tcg", "Westmere []"}} {
		c.ok(putVM(vmWithDisks(want[0]), true))
		if got := cpuOf(c.to(want[0], want[0])); got != want[1] {
			t.Errorf("on host %s: %s", want[0], got)
		}
	}
	if why := Lacks(HostByName(c.kv, "amd").Platform, VMByName(c.kv, "new")); !strings.Contains(why, "has a CPU of AuthenticAMD") {
		t.Errorf("on the other vendor: %q", why)
	}
	if got := cpuOf(c.edit("new", func(vm *pb.VM) { vm.Hardware.CpuModel = "EPYC" })); got != "EPYC []" {
		t.Errorf("after a change by an older client: %s", got)
	}
}

func TestChosenCPUFlags(t *testing.T) {
	c := cpuHosts(t, Format)
	c.ok(putVM(vmWithDisks("m"), true))
	for _, want := range [][2]string{
		{"default,-pcid,+md-clear", "GenuineIntel Haswell [+ssbd -pcid +md-clear]"},
		{"max,-hle", "no host supports"},
		{"host,-hle", "host [-hle]"},
		{"Westmere,+amx", "host amd lacks the CPU feature amx"},
		{"Westmere,-enforce", "knows no CPU feature enforce"},
		{"Westmere,pmu=on", "not a valid CPU flag"},
		{"default,", "not a valid CPU flag"},
		{"Westmere,+ssbd,-ssbd", "both added and removed"},
	} {
		got := cpuOf(c.edit("m", func(vm *pb.VM) {
			vm.Hardware.CpuVendor = ""
			vm.Hardware.CpuModel, vm.Hardware.CpuFlags = cpuspec.Split(want[0])
		}))
		if !strings.Contains(got, want[1]) {
			t.Errorf("%s: %s", want[0], got)
		}
	}
}

func TestUpgradeKeepsTheHardwareOfVMs(t *testing.T) {
	c := cpuHosts(t, 7)
	c.ok(putVM(vmWithDisks("m"), true))
	want := c.to("m", "new").Vm.Hardware
	c.raise(Format)
	c.halt("m")
	want.Accelerator = "kvm"
	if got := c.to("m", "tcg").GetVm().GetHardware(); !proto.Equal(got, want) || got.Supervised {
		t.Errorf("got %v, want %v", got, want)
	}
	clone := vmWithDisks("clone")
	clone.Hardware = want
	if c.ok(putVM(clone, true)).Vm.Hardware.Supervised || !c.ok(putVM(vmWithDisks("fresh"), true)).Vm.Hardware.Supervised {
		t.Error("only a new VM gets the new devices")
	}
}

func TestMigrationBetweenVendorsIsRefused(t *testing.T) {
	m := &pb.RunningVM{Accelerator: "kvm", MachineType: "pc-q35-7.2", CpuModel: "Westmere", CpuFlags: []string{"+ibpb"}, HostCpu: "GenuineIntel-6-63-1"}
	for _, c := range [][3]string{{cpuspec.Intel, "ibpb", ""}, {cpuspec.Intel, "sse", "lacks the CPU feature ibpb"}, {cpuspec.AMD, "ibpb", "--across-vendors"}} {
		if why := MigrationObstacle(m, cpuPlatform("kvm", c[0], c[1])); (why == "") != (c[2] == "") || !strings.Contains(why, c[2]) {
			t.Errorf("%v: %q", c, why)
		}
	}
}

func TestOverheadCountsPageTables(t *testing.T) {
	for version, want := range map[uint32]uint64{7: 128 << 20, 8: 128<<20 + 1<<30} {
		c, vm := cpuHosts(t, version), vmWithDisks("m")
		vm.MemoryBytes = 256 << 30
		if c.ok(putVM(vm, true)); c.to("m", "new").GetVm().GetOverheadBytes() != want {
			t.Errorf("version %d: %v", version, VMByName(c.kv, "m"))
		}
	}
}
