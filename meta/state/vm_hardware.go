// This file assigns the virtual hardware that a VM keeps for life: its UUID and its devices' PCI
// addresses when it is defined, and its machine type, CPU model and queue count at its first start.

package state

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"uuid"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Special values of a VM's CPU model and machine type.
const (
	HostCPU         = "host"    // all features of the host's CPU
	DefaultHardware = "default" // asks for the best that all hosts support; never stored
)

// Limits of a VM's hardware.
const (
	DiskSlots = 16
	MaxQueues = 16
	NICPorts  = nicsMax
	// SparePorts is the number of further ports in a VM of an earlier release, which hot-plugged
	// NICs into them. They are numbered from NICPorts on.
	SparePorts = 4
	// MinPortsBeforeNICs is the smallest number of disk ports that earlier releases gave a VM.
	MinPortsBeforeNICs = 8
)

// The names become part of QEMU's options, in which a comma would begin another option.
var (
	machineTypeName = lazy.Regexp(`^pc-q35-[a-z0-9.-]{1,32}$`)
	cpuModelName    = lazy.Regexp(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
	uuidText        = lazy.Regexp(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
)

// defineVM implements PutVM. It checks a user's choice of hardware against the hosts. The hardware
// of a VM that is cloned, restored or rolled back is not a choice, and may have to wait for a host.
func (a *apply) defineVM(op *pb.PutVM) (*pb.Result, error) {
	if op.GetVm().GetHardware() == nil || op.Create && len(op.Vm.Hardware.DiskSlots) > 0 {
		return a.putVM(op)
	}
	op = proto.CloneOf(op)
	hw, was := op.Vm.Hardware, VMByName(a.kv, op.Vm.Name).GetHardware()
	var err error
	if hw.MachineType != was.GetMachineType() {
		hw.MachineType, err = a.choose("machine type", hw.MachineType, (*pb.HostPlatform).GetMachineTypes)
	}
	if err == nil {
		err = a.chooseCPU(VMByName(a.kv, op.Vm.Name), hw)
	}
	if err != nil {
		return nil, err
	}
	return a.putVM(op)
}

// An offer lists a host's machine types or CPU models, best first.
type offer func(*pb.HostPlatform) []string

// offers returns the lists of the platforms.
func offers(platforms []*pb.HostPlatform, of offer) (lists [][]string) {
	for _, p := range platforms {
		if list := of(p); len(list) > 0 {
			lists = append(lists, list)
		}
	}
	return lists
}

// inAll returns the names that are in all lists, in the order of the first.
func inAll(lists [][]string) []string {
	if len(lists) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(lists[0]), func(name string) bool {
		return slices.ContainsFunc(lists, func(list []string) bool { return !slices.Contains(list, name) })
	})
}

// choose resolves DefaultHardware, and refuses a name that no host offers.
func (a *apply) choose(what, name string, of offer) (string, error) {
	lists := offers(a.platforms(), of)
	switch common := inAll(offers(a.defaultPlatforms(), of)); {
	case name == DefaultHardware && len(common) > 0:
		return common[0], nil
	case name == DefaultHardware || name == "":
		return "", nil
	case len(lists) == 0 || slices.ContainsFunc(lists, func(list []string) bool { return slices.Contains(list, name) }):
		return name, nil
	case len(common) == 0:
		return "", status.Errorf(status.Invalid, "no host supports %s %.40q, and the hosts have none in common: use %s", what, name, DefaultHardware)
	default:
		return "", status.Errorf(status.Invalid, "no host supports %s %.40q: use %s, or one that all hosts support: %s", what, name, DefaultHardware, listed(common))
	}
}

// best returns the best name that all hosts offer, or else the best of the host that runs the VM.
// It returns "" for a host of an earlier release, which would not use it.
func (a *apply) best(host string, of offer) string {
	own := of(HostByName(a.kv, host).GetPlatform())
	if len(own) == 0 {
		return ""
	}
	return append(inAll(append([][]string{own}, offers(a.defaultPlatforms(), of)...)), own[0])[0]
}

// setHardware completes and validates the hardware of a definition that is about to be stored.
func (a *apply) setHardware(old, vm *pb.VM) error {
	if FormatOf(a.kv) < HardwareFormat {
		return nil
	}
	was := &pb.VMHardware{}
	if old != nil {
		was = proto.CloneOf(cmp.Or(old.Hardware, legacyHardware(old)))
	}
	hw := cmp.Or(vm.Hardware, was)
	vm.Hardware = hw
	if old != nil {
		hw.Uuid = was.Uuid
	}
	if hw.Uuid == "" || old == nil && slices.ContainsFunc(VMs(a.kv), func(o *pb.VM) bool { return o.GetHardware().GetUuid() == hw.Uuid }) {
		hw.Uuid = a.newUUID(vm.Name)
	}
	if n := len(VolumesOf(vm)); old != nil && n > max(DiskSlots, len(VolumesOf(old))) {
		return status.Errorf(status.TooBig, "VM %s cannot have more than %d volumes, including its discs, seed, UEFI variables and TPM state: remove one first", vm.Name, DiskSlots)
	}
	if FormatOf(a.kv) >= supervisionFormat {
		if err := cpuspec.CheckFlags(hw.CpuFlags); err != nil {
			return status.Errorf(status.Invalid, "VM %s: %w", vm.Name, err)
		}
		hw.Accelerator = was.Accelerator
		hw.Supervised = hw.Supervised || old == nil && len(hw.DiskSlots) == 0 // a clone or a restored VM has slots
	}
	inheritSlots(old, vm)
	assignSlots(vm, hw)
	a.pinHardware(old, vm)
	return CheckHardware(vm.Name, hw)
}

// bindHardware is setHardware for a BindVM, which may carry what the VM's host has observed.
func (a *apply) bindHardware(old, vm *pb.VM, observed *pb.VMHardware) error {
	if observed != nil {
		vm.Hardware = WithObserved(vm, observed)
	}
	return a.setHardware(old, vm)
}

// pinHardware chooses what a VM still lacks when a new QEMU process is to be started for it.
func (a *apply) pinHardware(old, vm *pb.VM) {
	if !bound(vm) || bound(old) && vm.GetQueue().GetStep() != StepStarting {
		return
	}
	hw := vm.Hardware
	if hw.MachineType == "" {
		hw.MachineType = a.best(vm.Host, (*pb.HostPlatform).GetMachineTypes)
	}
	a.pinCPU(vm)
	hw.Queues = cmp.Or(hw.Queues, min(vm.Cpus, MaxQueues))
}

// checkHardwareHost keeps a VM with a machine type off a host of an earlier release, where its guest
// would find other hardware.
func (a *apply) checkHardwareHost(vm *pb.VM, h *pb.Host) error {
	if FormatOf(a.kv) < HardwareFormat || vm.GetHardware().GetMachineType() == "" || h.Platform != nil || HasFeature(h, FeatureHardware) {
		return nil
	}
	return status.Errorf(status.Unsupported, "VM %s cannot run on host %s: the host runs a version of cairn that would change the VM's hardware: upgrade it", vm.Name, h.Name)
}

// newUUID returns a version 8 UUID (RFC 9562), which is the same on every metadata node.
func (a *apply) newUUID(vm string) string {
	b := sha256.Sum256(fmt.Appendf(nil, "uuid\x00%s\x00%s\x00%d", ClusterID(a.kv), vm, a.now))
	b[6], b[8] = b[6]&0x0f|0x80, b[8]&0x3f|0x80
	return uuid.UUID(b[:16]).String()
}

// inheritSlots gives a volume the slot of the one that it replaces as the first disk or in a role.
func inheritSlots(old, vm *pb.VM) {
	slots, volumes := vm.Hardware.DiskSlots, VolumesOf(vm)
	for _, was := range VolumesOf(old) {
		slot, had := slots[was]
		if !had || slices.Contains(volumes, was) {
			continue
		}
		for _, name := range volumes {
			if _, has := slots[name]; !has && (was == old.Volume && name == vm.Volume || old.Roles[was] != "" && old.Roles[was] == vm.Roles[name]) {
				slots[name] = slot
				break
			}
		}
	}
}

// assignSlots frees the slots of the volumes that a VM has lost, and gives one to each new volume.
// A guest names its disks in the order of their slots, so a new disk goes after the others while
// there is room. A VM with more volumes than slots cannot start.
func assignSlots(vm *pb.VM, hw *pb.VMHardware) {
	volumes := VolumesOf(vm)
	slots := map[string]uint32{}
	var taken []uint32
	for _, name := range volumes {
		if slot, has := hw.DiskSlots[name]; has && slot < DiskSlots && !slices.Contains(taken, slot) {
			slots[name], taken = slot, append(taken, slot)
		}
	}
	for _, name := range volumes {
		if _, has := slots[name]; has || len(taken) == DiskSlots {
			continue
		}
		slot := lowestFree(taken)
		if len(taken) > 0 && slices.Max(taken)+1 < DiskSlots {
			slot = slices.Max(taken) + 1
		}
		slots[name], taken = slot, append(taken, slot)
	}
	hw.DiskSlots = slots
}

func lowestFree(taken []uint32) (n uint32) {
	for slices.Contains(taken, n) {
		n++
	}
	return n
}

// renameSlots is the part of RenameVolumes that keeps the disks' addresses.
func renameSlots(hw *pb.VMHardware, names map[string]string) {
	if hw == nil {
		return
	}
	slots := map[string]uint32{}
	for was, slot := range hw.DiskSlots {
		if names[was] != "" {
			slots[names[was]] = slot
		}
	}
	hw.DiskSlots = slots
}

// CheckHardware refuses hardware that no host could build.
func CheckHardware(vm string, hw *pb.VMHardware) error {
	ports := slices.Compact(slices.Sorted(slices.Values(hw.NicPorts)))
	legacy := hw.PortsBeforeNics >= MinPortsBeforeNICs && hw.PortsBeforeNics <= DiskSlots && len(hw.NicPorts) == NICPorts && len(ports) == NICPorts && slices.Max(ports) < NICPorts+SparePorts
	switch {
	case hw.MachineType != "" && !machineTypeName().MatchString(hw.MachineType):
		return status.Errorf(status.Invalid, "VM %s: %.40q is not a valid machine type: use a version of q35, such as pc-q35-7.2", vm, hw.MachineType)
	case hw.CpuModel != "" && !cpuModelName().MatchString(hw.CpuModel):
		return status.Errorf(status.Invalid, "VM %s: %.40q is not a valid CPU model: use %s, or the name of one of QEMU's models without options", vm, hw.CpuModel, HostCPU)
	case hw.Queues > MaxQueues:
		return status.Errorf(status.Invalid, "VM %s cannot have %d queues for each device: use 1 to %d", vm, hw.Queues, MaxQueues)
	case hw.Uuid != "" && !uuidText().MatchString(hw.Uuid):
		return status.Errorf(status.Invalid, "VM %s: %.40q is not a valid UUID", vm, hw.Uuid)
	case !legacy && (hw.PortsBeforeNics != 0 || len(hw.NicPorts) > 0):
		return status.Errorf(status.Invalid, "VM %s has an invalid order of PCI ports: this is a bug in the caller", vm)
	}
	return nil
}

// legacyHardware returns the addresses that an earlier release gives a VM's devices at a start. It
// has four disk ports more than volumes, followed by a port for each NIC.
func legacyHardware(vm *pb.VM) *pb.VMHardware {
	hw := &pb.VMHardware{PortsBeforeNics: uint32(min(DiskSlots, max(MinPortsBeforeNICs, len(VolumesOf(vm))+4)))}
	var names []string
	for _, n := range vm.Nics {
		names = append(names, n.Name)
	}
	hw.NicPorts = LegacyNICPorts(names, nil)
	assignSlots(vm, hw)
	return hw
}

// LegacyNICPorts returns VMHardware.nic_ports for a machine of an earlier release. Its NICs either
// have a port of their own, or are in a spare one, whose number spare gives by NIC name.
func LegacyNICPorts(own []string, spare map[string]uint32) []uint32 {
	ports := make([]uint32, NICPorts)
	next := uint32(0)
	for _, first := range []bool{true, false} {
		for i, name := range nicNames {
			if n, in := spare[name]; in {
				ports[i] = NICPorts + n
			} else if slices.Contains(own, name) == first {
				ports[i] = next
				next++
			}
		}
	}
	return ports
}

// WithObserved returns a VM's hardware with the addresses that its running guest has. They differ
// from legacyHardware if devices were hot-plugged or removed since its start.
func WithObserved(vm *pb.VM, observed *pb.VMHardware) *pb.VMHardware {
	hw := proto.CloneOf(cmp.Or(vm.Hardware, &pb.VMHardware{}))
	hw.MachineType = cmp.Or(hw.MachineType, observed.MachineType)
	hw.PortsBeforeNics, hw.NicPorts = observed.PortsBeforeNics, observed.NicPorts
	used := slices.Collect(maps.Values(observed.DiskSlots))
	slots := map[string]uint32{}
	for name, slot := range hw.DiskSlots {
		if !slices.Contains(used, slot) {
			slots[name] = slot
		}
	}
	maps.Copy(slots, observed.DiskSlots)
	hw.DiskSlots = slots
	assignSlots(vm, hw)
	return hw
}

// recordLegacyHardware gives the VMs of earlier releases their hardware. It replaces any that an
// older leader has stored without checking it.
func (a *apply) recordLegacyHardware() {
	for _, vm := range VMs(a.kv) {
		vm.Hardware = legacyHardware(vm)
		vm.Hardware.Uuid = a.newUUID(vm.Name)
		put(a.kv, key(tVM, vm.Name), vm)
	}
}
