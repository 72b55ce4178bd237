// This file assigns the ports of a VM's SATA controller to its CD-ROM drives and SATA disks.

package state

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The buses of a disk. A definition lists only the SATA disks.
const (
	BusVirtio = "virtio"
	BusSATA   = "sata"
)

// sataPorts is the number of ports of the controller.
const sataPorts = 6

// CheckBus returns an error unless a user's word names a bus.
func CheckBus(bus string) error {
	if bus != BusVirtio && bus != BusSATA {
		return status.Errorf(status.Invalid, "%.40q is not a valid bus: use %s or %s", bus, BusVirtio, BusSATA)
	}
	return nil
}

// SATAOf returns the SATA device that has a volume, or nil.
func SATAOf(vm *pb.VM, volume string) *pb.SATADevice {
	for _, d := range vm.GetSata() {
		if d.Volume == volume && volume != "" {
			return d
		}
	}
	return nil
}

// Drives returns a VM's CD-ROM drives, in the order of their names.
func Drives(vm *pb.VM) []*pb.SATADevice {
	return slices.DeleteFunc(slices.Clone(vm.GetSata()), func(d *pb.SATADevice) bool { return !d.Cdrom })
}

// DriveName returns the name of a VM's drive number n.
func DriveName(n int) string { return fmt.Sprintf("cdrom%d", n) }

// AddSATA gives a device the VM's first free port. A drive comes after the other drives if
// possible, so that the guest numbers them as cairn does.
func AddSATA(vm *pb.VM, d *pb.SATADevice) error {
	if drives := Drives(vm); d.Cdrom && len(drives) > 0 {
		d.Port = drives[len(drives)-1].Port
	}
	for range sataPorts {
		if !slices.ContainsFunc(vm.Sata, func(o *pb.SATADevice) bool { return o.Port == d.Port }) {
			vm.Sata = append(vm.Sata, d)
			return nil
		}
		d.Port = (d.Port + 1) % sataPorts
	}
	return status.Errorf(status.TooBig, "VM %s cannot have more than %d SATA disks and CD-ROM drives in total: use virtio for further disks", vm.Name, sataPorts)
}

// SetBus sets the bus of one of a VM's disks.
func SetBus(vm *pb.VM, volume, bus string) error {
	switch has := SATAOf(vm, volume); {
	case vm.Roles[volume] != "":
		return status.Errorf(status.Invalid, "volume %s is the %s of VM %s, and only a disk has a choice of bus", volume, vm.Roles[volume], vm.Name)
	case bus == BusSATA && has == nil:
		return AddSATA(vm, &pb.SATADevice{Volume: volume})
	case bus != BusSATA:
		vm.Sata = slices.DeleteFunc(vm.Sata, func(d *pb.SATADevice) bool { return d == has })
	}
	return nil
}

// WithDrives returns a copy of a VM whose SATA devices match its volumes. They may not, because older
// versions know only the volumes. A drive whose disc has left stays, empty.
func WithDrives(vm *pb.VM) (*pb.VM, error) {
	vm = proto.CloneOf(vm)
	return vm, matchSATA(vm)
}

func matchSATA(vm *pb.VM) error {
	volumes := VolumesOf(vm)
	vm.Sata = slices.DeleteFunc(vm.Sata, func(d *pb.SATADevice) bool {
		if d.Cdrom && vm.Roles[d.Volume] != RoleCDROM {
			d.Volume = ""
		}
		return !d.Cdrom && (!slices.Contains(volumes, d.Volume) || vm.Roles[d.Volume] != "")
	})
	for i, name := range volumes {
		if vm.Roles[name] != RoleCDROM || SATAOf(vm, name) != nil {
			continue
		}
		drives := Drives(vm)
		if empty := slices.IndexFunc(drives, func(d *pb.SATADevice) bool { return d.Volume == "" }); empty >= 0 {
			drives[empty].Volume = name
		} else if err := AddSATA(vm, &pb.SATADevice{Port: uint32(i % sataPorts), Cdrom: true, Volume: name}); err != nil { // the port that older versions chose
			return err
		}
	}
	return nil
}

// setSATA completes and validates a VM's SATA devices.
func setSATA(vm *pb.VM) error {
	if err := matchSATA(vm); err != nil {
		return err
	}
	for i, d := range vm.Sata {
		if d.Port >= sataPorts || slices.ContainsFunc(vm.Sata[:i], func(o *pb.SATADevice) bool { return o.Port == d.Port || o.Volume == d.Volume && d.Volume != "" }) {
			return status.Errorf(status.Invalid, "VM %s has an invalid or duplicate SATA device on port %d", vm.Name, d.Port)
		}
		if transport := vm.Transports[d.Volume]; transport != "" {
			return status.Errorf(status.Invalid, "disk %s of VM %s cannot use both SATA and %s, which is a virtio device: use --bus %s or --transport %s",
				d.Volume, vm.Name, transport, BusVirtio, TransportNBD)
		}
	}
	return nil
}

// renameSATA is the part of RenameVolumes for the SATA devices.
func renameSATA(vm *pb.VM, names map[string]string) {
	vm.Sata = slices.DeleteFunc(vm.Sata, func(d *pb.SATADevice) bool {
		d.Volume = names[d.Volume]
		return d.Volume == "" && !d.Cdrom
	})
}

// changesOnlyDiscs reports whether an AssembleVM does no more to a VM's volumes than to exchange
// discs, which is safe while the VM runs.
func changesOnlyDiscs(old *pb.VM, op *pb.AssembleVM) bool {
	vm := op.Put.Vm
	others := func(vm *pb.VM, names []string) []string {
		return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return vm.Roles[name] == RoleCDROM })
	}
	return op.Put.Revision != 0 && vm.Host == old.Host && vm.Desired == old.Desired && len(op.Creates)+len(others(old, op.Retire)) == 0 &&
		slices.Equal(others(old, VolumesOf(old)), others(vm, VolumesOf(vm))) && len(Drives(vm)) > 0
}
