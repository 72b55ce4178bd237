// This file defines the versioned device layout of a machine.

package machine

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/kvm"
)

// Layout is a machine's virtual hardware apart from its vCPUs, memory, disks and NICs. Both machines
// of a migration need the same layout, whichever versions of cairn and QEMU started the source.
//
// Versions:
//
//	0  disks cannot be hot-plugged; only four spare ports
//	1  a port for each disk and some spare ones, vCPU slots, a guest agent channel
//	2  a random number generator, so that a new guest does not wait for entropy
//	3  a watchdog, a balloon through which the guest returns unused memory, and a
//	   graphics card for boot loaders that need one
//	4  from the VM's definition: machine type, CPU model, UUID, queue count, and an address for
//	   every device (pci.go); an I/O thread; multi-queue NICs
//	5  CPU flags, or a pvpanic device, no suspend to RAM, and virtio disks with physical blocks of 4 KiB
//
// A VM without hardware in its definition starts with version 3, which earlier releases can receive.
type Layout struct {
	Version int   `json:"version,omitempty"`
	Ports   int   `json:"ports,omitempty"`    // for disks; ≤ disksMax
	CPUsMax int   `json:"cpus_max,omitempty"` // ≥ the machine's vCPUs
	Slots   []int `json:"slots,omitempty"`    // the disks' slots, in disk order; used only between hosts
	// VhostQueues is the number of queues of each vhost-user-blk disk; ≤ queuesMax. If it is 0, the
	// guest's memory is not shared, and it cannot have such disks.
	VhostQueues int `json:"vhost_queues,omitempty"`

	MachineType string `json:"machine_type,omitempty"` // "": the newest q35
	CPUModel    string `json:"cpu_model,omitempty"`    // "" is the same as state.HostCPU
	UUID        string `json:"uuid,omitempty"`
	Queues      int    `json:"queues,omitempty"` // of each virtio disk and controller; 0: one for each initial vCPU
	// The order of the buses of a VM that an earlier release created; see pb.VMHardware.
	PortsBeforeNICs int      `json:"ports_before_nics,omitempty"`
	NICPorts        []uint32 `json:"nic_ports,omitempty"`

	Enlightened bool `json:"enlightened,omitempty"` // the guest has Hyper-V enlightenments

	CPUFlags   []string `json:"cpu_flags,omitempty"`  // see pb.VMHardware
	Supervised bool     `json:"supervised,omitempty"` // likewise
	CPUVendor  string   `json:"cpu_vendor,omitempty"` // after a migration between vendors: the one that the guest booted with
}

// LayoutNow is the newest layout version that this binary supports.
const LayoutNow = 5

const (
	cpusToGrow   = 64 // maximum number of vCPU slots, unless more vCPUs are requested
	nicQueuesMax = 8  // each queue of a NIC takes a kernel thread on the host
)

// LayoutFor returns the layout for a start of a VM with this hardware, which may be nil. With
// hardware, the caller also sets each Disk.Slot.
func LayoutFor(hw *pb.VMHardware) Layout {
	if hw.GetUuid() == "" { // without one, an older leader has stored it unchecked
		return Layout{}
	}
	version := 4 // which the third release can receive
	if hw.Supervised || len(hw.CpuFlags) > 0 {
		version = 5
	}
	return Layout{Version: version, CPUFlags: hw.CpuFlags, Supervised: hw.Supervised,
		Ports: disksMax, MachineType: hw.MachineType, CPUModel: hw.CpuModel, UUID: hw.Uuid,
		Queues: int(max(1, hw.Queues)), PortsBeforeNICs: int(hw.PortsBeforeNics), NICPorts: hw.NicPorts}
}

// fixed reports whether the layout comes from the VM's definition.
func (l Layout) fixed() bool { return l.Version >= 4 }

// NICQueues returns the number of queue pairs of a NIC.
func (l Layout) NICQueues(card *pb.NIC) int {
	if !l.fixed() || Relayed(card) || card.Model != "" {
		return 1
	}
	return min(l.Queues, nicQueuesMax)
}

// assignLayout completes the layout of a starting machine, and its disks' slots.
func (s *Spec) assignLayout() error {
	l := &s.Layout
	switch {
	case s.Incoming && (l.Version > LayoutNow || len(l.Slots) > 0 && len(l.Slots) != len(s.Disks)):
		return status.Errorf(status.Unsupported, "VM %s has a device layout that this host's version of cairn does not support: upgrade the host", s.Name)
	case s.Incoming && len(l.Slots) > 0:
		for i := range s.Disks {
			s.Disks[i].Slot = l.Slots[i]
		}
	case !l.fixed():
		for i := range s.Disks {
			s.Disks[i].Slot = i
		}
	}
	s.placeSATA()
	if !s.Incoming {
		if !l.fixed() {
			*l = Layout{Version: 3, Ports: min(disksMax, max(state.MinPortsBeforeNICs, len(s.Disks)+sparePorts))}
		}
		l.Enlightened = s.Guest.Windows && s.Accel.Name == "kvm" && kvm.HasHyperV()
		l.CPUsMax, l.VhostQueues = max(s.CPUs, min(runtime.NumCPU(), cpusToGrow)), 0
		if len(s.vhostDisks()) > 0 {
			l.VhostQueues = cmp.Or(l.Queues, min(s.CPUs, queuesMax))
		}
	}
	if err := cpuspec.CheckFlags(l.CPUFlags); err != nil {
		return status.Errorf(status.Invalid, "VM %s: %w", s.Name, err)
	}
	hw := &pb.VMHardware{MachineType: l.MachineType, CpuModel: l.CPUModel, Uuid: l.UUID, PortsBeforeNics: uint32(l.PortsBeforeNICs), NicPorts: l.NICPorts}
	if l.fixed() { // an earlier layout has a queue for each vCPU, however many there are
		hw.Queues = uint32(l.Queues)
	}
	return state.CheckHardware(s.Name, hw)
}

// Layout describes the running machine, for creating a migration target. It includes whatever QEMU
// chose at the start, because the target's QEMU might choose differently.
func (m *Machine) Layout(ctx context.Context) (Layout, error) {
	l := m.spec.Layout
	l.Slots = nil // may be left over from an incoming migration
	for _, d := range m.disks() {
		l.Slots = append(l.Slots, d.Slot)
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if l.MachineType == "" {
		if err := m.do(ctx, "qom-get", object{"path": "/machine", "property": "type"}, &l.MachineType); err != nil {
			return l, err
		}
		l.MachineType = strings.TrimSuffix(l.MachineType, "-machine")
	}
	if l.Queues == 0 {
		var smp struct {
			CPUs int `json:"cpus"` // without the hot-plugged ones
		}
		if err := m.do(ctx, "qom-get", object{"path": "/machine", "property": "smp"}, &smp); err != nil {
			return l, err
		}
		l.Queues = smp.CPUs
	}
	return l, nil
}

// Observable reports whether a machine has disk ports whose number depends on its disks at the start.
func (l Layout) Observable() bool { return l.Version > 0 && !l.fixed() }

// Observe returns the hardware with which the guest of a machine with an Observable layout would
// keep its addresses after a restart. It returns nil for other machines.
func (m *Machine) Observe(ctx context.Context) (*pb.VMHardware, error) {
	if !m.spec.Layout.Observable() {
		return nil, nil
	}
	l, err := m.Layout(ctx)
	if err != nil {
		return nil, err
	}
	hw := &pb.VMHardware{MachineType: l.MachineType, PortsBeforeNics: uint32(l.Ports), DiskSlots: map[string]uint32{}}
	for _, d := range m.disks() {
		hw.DiskSlots[d.Name] = uint32(d.Slot)
	}
	var own []string
	spare := map[string]uint32{}
	for _, card := range m.Places() {
		if n, in := strings.CutPrefix(card.Slot, "spare"); in && len(n) == 1 {
			spare[card.Name] = uint32(n[0] - '0')
		} else {
			own = append(own, card.Name)
		}
	}
	hw.NicPorts = state.LegacyNICPorts(own, spare)
	return hw, nil
}

// disks returns the machine's current disks.
func (m *Machine) disks() []Disk {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.rec.Spec.Disks)
}

// diskIn returns the disk in a slot.
func (m *Machine) diskIn(slot int) (Disk, error) {
	for _, d := range m.disks() {
		if d.Slot == slot {
			return d, nil
		}
	}
	return Disk{}, status.Errorf(status.NotFound, "VM %s has no disk %d", m.spec.Name, slot)
}
