package state

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// mixedHosts returns a cluster with a host "old", a newer host "new", and h0, which reports no platform.
func mixedHosts(t *testing.T) *cluster {
	c := newYard(t, 1)
	c.raise(Format)
	c.platform("old", []string{"pc-q35-7.2", "pc-q35-7.1"}, "Haswell", "Westmere")
	c.platform("new", []string{"pc-q35-10.0", "pc-q35-7.2", "pc-q35-7.1"}, "Icelake", "Haswell", "Westmere")
	return c
}

func (c *cluster) platform(host string, types []string, models ...string) {
	c.ok(registerHost(&pb.Host{Name: host, Cpus: 64, Features: Features(), Platform: &pb.HostPlatform{MachineTypes: types, CpuModels: models}}))
}

func vmWithDisks(name string, disks ...string) *pb.VM {
	return &pb.VM{Name: name, Volume: name, Disks: disks, Cpus: 2, Desired: "stopped"}
}

// edit changes a VM's definition as `cairn vm set` does.
func (c *cluster) edit(name string, change func(*pb.VM)) *pb.Result {
	vm := VMByName(c.kv, name)
	change(vm)
	return c.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}})
}

func (c *cluster) halt(name string) {
	c.ok(bindVM(&pb.BindVM{Vm: name, Revision: VMByName(c.kv, name).Revision, Desired: "stopped"}))
}

func TestFirstStartPinsWhatAllHostsSupport(t *testing.T) {
	c := mixedHosts(t)
	c.ok(registerHost(&pb.Host{Name: "broken", Platform: &pb.HostPlatform{Problem: "too old", MachineTypes: []string{"pc-q35-6.2"}}}))
	uuid := c.ok(putVM(vmWithDisks("m"), true)).Vm.Hardware.Uuid
	want := &pb.VMHardware{MachineType: "pc-q35-7.2", CpuModel: "Haswell", Uuid: uuid, Queues: 2, Supervised: true, DiskSlots: map[string]uint32{"m": 0}}
	if got := c.to("m", "new").GetVm().GetHardware(); !proto.Equal(got, want) || !uuidText().MatchString(uuid) {
		t.Fatalf("at the first start: %v", got)
	}
	c.halt("m")
	c.platform("old", []string{"pc-q35-10.0", "pc-q35-7.2"}, "Icelake", "Haswell")
	c.edit("m", func(vm *pb.VM) { vm.Cpus, vm.Hardware = 8, nil }) // as a client that does not know the field
	if got := c.to("m", "new").GetVm().GetHardware(); !proto.Equal(got, want) {
		t.Errorf("after the hosts were upgraded: %v", got)
	}
	want.MachineType, want.CpuModel = "pc-q35-10.0", "Icelake"
	got := c.edit("m", func(vm *pb.VM) {
		vm.Hardware.MachineType, vm.Hardware.CpuModel, vm.Hardware.Uuid = DefaultHardware, DefaultHardware, ""
	})
	if !proto.Equal(got.GetVm().GetHardware(), want) {
		t.Errorf("on request: %v", got)
	}
}

func TestHostsWithNothingInCommonPinTheirOwn(t *testing.T) {
	c := mixedHosts(t)
	c.platform("other", []string{"pc-q35-rhel9.4.0"}, "EPYC")
	c.ok(putVM(vmWithDisks("m"), true))
	if hw := c.to("m", "other").GetVm().GetHardware(); hw.GetMachineType() != "pc-q35-rhel9.4.0" || hw.GetCpuModel() != "EPYC" {
		t.Errorf("%v", hw)
	}
}

func TestPinnedVMAvoidsHostsOfEarlierReleases(t *testing.T) {
	c := mixedHosts(t)
	c.ok(putVM(vmWithDisks("m"), true))
	if hw := c.to("m", "h0").GetVm().GetHardware(); hw == nil || hw.MachineType+hw.CpuModel != "" {
		t.Errorf("on a host that ignores its hardware it has %v", hw)
	}
	c.halt("m")
	c.to("m", "new")
	c.halt("m")
	wantKind(t, c.to("m", "h0"), status.Unsupported, "would change the VM's hardware")
}

func TestChosenHardwareIsValidated(t *testing.T) {
	c := mixedHosts(t)
	c.ok(putVM(vmWithDisks("m"), true))
	for says, change := range map[string]func(*pb.VMHardware){
		"Haswell, Westmere":       func(hw *pb.VMHardware) { hw.CpuModel = "EPYC" },
		"pc-q35-7.2, pc-q35-7.1":  func(hw *pb.VMHardware) { hw.MachineType = "q35" },
		"17 queues":               func(hw *pb.VMHardware) { hw.Queues = 17 },
		"invalid order of PCI po": func(hw *pb.VMHardware) { hw.PortsBeforeNics, hw.NicPorts = 8, make([]uint32, NICPorts) },
	} {
		wantKind(t, c.edit("m", func(vm *pb.VM) { change(vm.Hardware) }), status.Invalid, says)
	}
	for _, model := range []string{HostCPU, "Icelake"} {
		if res := c.edit("m", func(vm *pb.VM) { vm.Hardware.CpuModel = model }); res.GetVm().GetHardware().GetCpuModel() != model {
			t.Errorf("%s: %v", model, res)
		}
	}
	restored := vmWithDisks("restored")
	restored.Hardware = &pb.VMHardware{CpuModel: "EPYC,+vmx", DiskSlots: map[string]uint32{"restored": 0}}
	wantKind(t, c.do(putVM(restored, true)), status.Invalid, "not a valid CPU model")
	restored.Hardware.CpuModel = "EPYC" // its owner can change that afterwards
	c.ok(putVM(restored, true))
}

func TestDisksKeepTheirSlots(t *testing.T) {
	c := mixedHosts(t)
	vm := vmWithDisks("m", "a", "disc", "b")
	vm.Roles = map[string]string{"disc": RoleCDROM}
	c.ok(putVM(vm, true))
	vm = c.edit("m", func(vm *pb.VM) {
		vm.Disks, vm.Roles = []string{"c", "b", "other"}, map[string]string{"other": RoleCDROM}
	}).GetVm()
	if got := vm.GetHardware().GetDiskSlots(); !maps.Equal(got, map[string]uint32{"m": 0, "other": 2, "b": 3, "c": 4}) {
		t.Fatalf("a new disk must follow the others, and a disc take its predecessor's slot: %v", got)
	}
	err := RenameVolumes(vm, map[string]string{"m": "n", "b": "c", "c": "b"})
	if got := vm.Hardware.DiskSlots; err != nil || !maps.Equal(got, map[string]uint32{"n": 0, "c": 3, "b": 4}) {
		t.Errorf("in a copy: %v, %v", got, err)
	}
	wantKind(t, c.edit("m", func(vm *pb.VM) { vm.Disks = append(vm.Disks, strings.Split("defghijklmnop", "")...) }), status.TooBig, "more than 16 volumes")
	full := &pb.VMHardware{DiskSlots: map[string]uint32{"m": 0, "last": DiskSlots - 1}}
	if assignSlots(vmWithDisks("m", "last", "new"), full); full.DiskSlots["new"] != 1 {
		t.Errorf("after the last slot: %v", full.DiskSlots)
	}
}

func TestCopyKeepsUUIDOnlyWithoutItsOriginal(t *testing.T) {
	c := mixedHosts(t)
	original := c.ok(putVM(vmWithDisks("m"), true)).Vm
	copyAs := func(name string) string {
		vm := proto.CloneOf(original)
		vm.Name = name
		return c.ok(putVM(vm, true)).Vm.Hardware.Uuid
	}
	if copyAs("clone") == original.Hardware.Uuid {
		t.Error("two VMs have the same UUID")
	}
	c.ok(&pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "m"}}})
	if got := copyAs("restored"); got != original.Hardware.Uuid {
		t.Errorf("a VM that replaces its original has the UUID %s", got)
	}
}

func TestUpgradeKeepsTheAddressesOfExistingVMs(t *testing.T) {
	c := newYard(t, 1)
	c.raise(HardwareFormat - 1)
	vm := vmWithDisks("m", "a", "b", "c", "d")
	vm.Nics = []*pb.NIC{{Name: "nic2", Bridge: UserMode}, {Name: "nic0", Bridge: UserMode}}
	if c.ok(putVM(vm, true)).Vm.Hardware != nil {
		t.Error("an older node would store something else")
	}
	c.raise(HardwareFormat)
	hw := c.edit("m", func(vm *pb.VM) { vm.Disks, vm.Nics = append(vm.Disks[1:], "e", "f"), vm.Nics[:1] }).GetVm().GetHardware()
	if hw.GetPortsBeforeNics() != 9 || !slices.Equal(hw.NicPorts, []uint32{0, 2, 1, 3, 4, 5, 6, 7}) || hw.DiskSlots["d"] != 4 || hw.DiskSlots["f"] != 6 || hw.Uuid == "" {
		t.Errorf("%v", hw)
	}
}

func TestObservedAddressesReplaceDerivedOnes(t *testing.T) {
	c := newYard(t, 1)
	c.raise(HardwareFormat - 1)
	c.platform("h", []string{"pc-q35-10.0", "pc-q35-7.2"}, "Haswell")
	c.ok(putVM(vmWithDisks("m", "late", "a"), true))
	c.to("m", "h")
	c.raise(HardwareFormat)
	observed := &pb.VMHardware{MachineType: "pc-q35-7.2", PortsBeforeNics: 10, DiskSlots: map[string]uint32{"m": 0, "a": 1, "gone": 2},
		NicPorts: LegacyNICPorts([]string{"nic1"}, map[string]uint32{"nic0": 3})}
	vm := c.ok(bindVM(&pb.BindVM{Vm: "m", Revision: VMByName(c.kv, "m").Revision, Host: "h", Desired: "running", Observed: observed})).Vm
	want := &pb.VMHardware{MachineType: "pc-q35-7.2", Uuid: vm.Hardware.Uuid, PortsBeforeNics: 10, NicPorts: []uint32{11, 0, 1, 2, 3, 4, 5, 6},
		DiskSlots: map[string]uint32{"m": 0, "a": 1, "late": 2}}
	if !proto.Equal(vm.Hardware, want) {
		t.Errorf("%v", vm.Hardware)
	}
	if again := WithObserved(vm, observed); !proto.Equal(again, want) {
		t.Errorf("its host would report it again: %v", again)
	}
}
