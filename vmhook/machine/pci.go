// This file gives devices their PCI addresses.

package machine

import (
	"fmt"

	"github.com/cairnstore/cairn/meta/state"
)

// A disk or NIC is the only device behind a PCIe root port. The firmware numbers the ports' buses in
// the order of the ports' addresses, and a guest names a device after its bus. From layout version 4
// on a machine therefore has all its ports, whether or not they are used:
//
//	root slot   a new VM                      a VM of an earlier release
//	01-04                                     spare ports, buses 1-4
//	05-0b       the devices in rootSlots      the same
//	0f          NIC ports, buses 1-8
//	10-11       disk ports, buses 9-24        the first Layout.PortsBeforeNICs disk ports
//	17-1d                                     NIC ports
//	1e                                        the other disk ports

// rootSlots are the addresses of the devices on the root bus.
var rootSlots = map[string]int{
	"virtio-serial-pci": 0x5, "virtio-rng-pci": 0x6, "i6300esb": 0x7, "virtio-balloon-pci": 0x8, "virtio-scsi-pci": 0x9, "VGA": 0xa, "qemu-xhci": 0xb,
}

// rootDevice returns the options of a device on the root bus. Before layout version 4, QEMU gives it
// the first free address.
func (l Layout) rootDevice(driver, options string) []string {
	if l.fixed() {
		options += fmt.Sprintf(",addr=0x%x", rootSlots[driver])
	}
	return []string{"-device", driver + options}
}

// noIO makes a port reserve no I/O space. There is enough for only nine ports, and only emulated
// NICs need any.
const noIO = ",io-reserve=0"

// rootPort returns the options of a port. Ports share the slots of the root bus, as its functions.
func rootPort(id string, chassis, slot, function int, options string) []string {
	return []string{"-device", fmt.Sprintf("pcie-root-port,id=%s,chassis=%d,addr=0x%x.%d,multifunction=on%s", id, chassis, slot, function, options)}
}

// sparePortArgs adds the ports into which NICs were hot-plugged before layout version 4.
func (l Layout) sparePortArgs() (args []string) {
	for i := range sparePorts {
		switch {
		case !l.fixed():
			args = append(args, "-device", fmt.Sprintf("pcie-root-port,id=spare%d,chassis=%d", i, i+1))
		case l.PortsBeforeNICs > 0:
			args = append(args, rootPort(nicPortID(state.NICPorts+i), i+1, i+1, 0, noIO)...)
		}
	}
	return args
}

// portArgs adds the ports for disks and, from layout version 4 on, for NICs.
func (l Layout) portArgs() (args []string) {
	for i := range l.Ports {
		slot, function := 0x10+i/8, i%8
		if l.PortsBeforeNICs > 0 && i >= l.PortsBeforeNICs {
			slot, function = 0x1e, i-l.PortsBeforeNICs
		}
		args = append(args, rootPort(portOf(i), sparePorts+1+i, slot, function, noIO)...)
	}
	if !l.fixed() {
		return args
	}
	for i := range state.NICPorts {
		slot, function := 0xf, i
		if l.PortsBeforeNICs > 0 { // the last one shares a slot, to leave 1e for disks
			slot, function = min(nicSlot+i, 0x1d), max(0, nicSlot+i-0x1d)
		}
		args = append(args, rootPort(nicPortID(i), nicChassis+i, slot, function, "")...)
	}
	return args
}

func portOf(slot int) string { return fmt.Sprintf("port%d", slot) }

// nicPortID names a port of Layout.NICPorts.
func nicPortID(port int) string {
	if port >= state.NICPorts {
		return fmt.Sprintf("spare%d", port-state.NICPorts)
	}
	return fmt.Sprintf("port-nic%d", port)
}

// nicPort returns the port of a NIC. Before layout version 4, a hot-plugged NIC is in the port that
// Card.Slot names.
func (l Layout) nicPort(n *NIC) string {
	number := nicNumber(n.Card.Name)
	switch {
	case len(l.NICPorts) > 0:
		return nicPortID(int(l.NICPorts[number]))
	case l.fixed() || n.Card.Slot == "":
		return nicPortID(number)
	}
	return n.Card.Slot
}
