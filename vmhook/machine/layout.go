// This file defines the versioned device layout of a machine.

package machine

import (
	"fmt"
	"runtime"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Layout is the part of a machine's virtual hardware that its owner does not choose. Both machines
// of a migration need the same layout, whichever version of cairn started the source.
//
// Versions:
//
//	0  disks cannot be hot-plugged; only four spare ports
//	1  a port for each disk and some spare ones, vCPU slots, a guest agent channel
//	2  a random number generator, so that a new guest does not wait for entropy
//	3  a watchdog, a balloon through which the guest returns unused memory, and a
//	   graphics card for boot loaders that need one
type Layout struct {
	Version int   `json:"version,omitempty"`
	Ports   int   `json:"ports,omitempty"`    // for disks; ≤ disksMax
	CPUsMax int   `json:"cpus_max,omitempty"` // ≥ the machine's vCPUs
	Slots   []int `json:"slots,omitempty"`    // the disks' slots, in disk order; used only between hosts
	// VhostQueues is the number of queues of each vhost-user-blk disk; ≤ queuesMax. If it is 0, the
	// guest's memory is not shared, and it cannot have such disks.
	VhostQueues int `json:"vhost_queues,omitempty"`
}

// LayoutNow is the newest layout version that this binary supports.
const LayoutNow = 3

const (
	portsMin   = 8  // minimum number of disk ports; fewer would gain nothing
	cpusToGrow = 64 // maximum number of vCPU slots, unless more vCPUs are requested
)

// assignLayout assigns the disks' slots of a starting machine, and the newest layout unless it is a
// migration target.
func (s *Spec) assignLayout() error {
	if l := s.Layout; s.Incoming && len(l.Slots) > 0 {
		if len(l.Slots) != len(s.Disks) || l.Version > LayoutNow {
			return status.Errorf(status.Unsupported, "VM %s has a device layout that this host's version of cairn does not support: upgrade the host", s.Name)
		}
		for i := range s.Disks {
			s.Disks[i].Slot = l.Slots[i]
		}
		return nil
	}
	for i := range s.Disks {
		s.Disks[i].Slot = i
	}
	if !s.Incoming {
		s.Layout = Layout{Version: LayoutNow, Ports: min(disksMax, max(portsMin, len(s.Disks)+sparePorts)), CPUsMax: max(s.CPUs, min(runtime.NumCPU(), cpusToGrow))}
		if len(s.vhostDisks()) > 0 {
			s.Layout.VhostQueues = min(s.CPUs, queuesMax)
		}
	}
	return nil
}

// Layout returns the machine's layout, for creating a migration target.
func (m *Machine) Layout() Layout {
	l := m.spec.Layout
	l.Slots = nil // may be left over from an incoming migration
	for _, d := range m.disks() {
		l.Slots = append(l.Slots, d.Slot)
	}
	return l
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

// portArgs adds the PCIe ports for disks. They are multifunction devices, to use few slots of the
// root bus, and reserve no I/O ports, which are scarce and which disks do not need.
func (l Layout) portArgs() (args []string) {
	for i := range l.Ports {
		args = append(args, "-device", fmt.Sprintf("pcie-root-port,id=%s,chassis=%d,addr=0x%x.%d,multifunction=on,io-reserve=0", portOf(i), sparePorts+1+i, 0x10+i/8, i%8))
	}
	return args
}

func portOf(slot int) string { return fmt.Sprintf("port%d", slot) }
