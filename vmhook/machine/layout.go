package machine

import (
	"fmt"
	"runtime"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Layout is how a machine's parts are put together, beside what its owner asks for. Both
// machines of a migration need the same, whichever program started the first.
//
// Versions:
//
//	0  disks are soldered in, nothing but four ports for later
//	1  a port for each disk and for some more, places for processors, a channel to the
//	   guest's agent
//	2  a source of random numbers: a guest that has just been made waits for none
//	3  a watchdog; a balloon by which the guest gives back memory that it does not use; a
//	   graphics card for every boot loader
type Layout struct {
	Version int   `json:"version,omitempty"`
	Ports   int   `json:"ports,omitempty"`    // for disks; ≤ disksMax
	CPUsMax int   `json:"cpus_max,omitempty"` // ≥ the machine's processors
	Slots   []int `json:"slots,omitempty"`    // of the disks, in their order; used between hosts only
}

// LayoutNow is the newest version that this program knows.
const LayoutNow = 3

const (
	portsMin   = 8  // of disks: fewer make no machine simpler
	cpusToGrow = 64 // places for processors beyond those asked for, at most
)

// lay gives a machine that starts a layout, the newest one if it has none.
func (s *Spec) lay() error {
	if l := s.Layout; s.Incoming && len(l.Slots) > 0 {
		if len(l.Slots) != len(s.Disks) || l.Version > LayoutNow {
			return status.Errorf(status.Unsupported, "VM %s is put together in a way that this host's program does not know: upgrade it", s.Name)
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
	}
	return nil
}

// Layout is this machine's, for its like on another host.
func (m *Machine) Layout() Layout {
	l := m.spec.Layout
	l.Slots = nil // with which it may have come here
	for _, d := range m.disks() {
		l.Slots = append(l.Slots, d.Slot)
	}
	return l
}

// disks are those that the machine has now.
func (m *Machine) disks() []Disk {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.rec.Spec.Disks)
}

// diskIn finds the disk of a slot.
func (m *Machine) diskIn(slot int) (Disk, error) {
	for _, d := range m.disks() {
		if d.Slot == slot {
			return d, nil
		}
	}
	return Disk{}, status.Errorf(status.NotFound, "VM %s has no disk %d", m.spec.Name, slot)
}

// portArgs are the ports that disks are plugged into. They share few places of the root
// bus, and disks need no I/O ports, of which there are few.
func (l Layout) portArgs() (args []string) {
	for i := range l.Ports {
		args = append(args, "-device", fmt.Sprintf("pcie-root-port,id=%s,chassis=%d,addr=0x%x.%d,multifunction=on,io-reserve=0", portOf(i), sparePorts+1+i, 0x10+i/8, i%8))
	}
	return args
}

func portOf(slot int) string { return fmt.Sprintf("port%d", slot) }
