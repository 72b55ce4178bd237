// This file handles the settings that adapt a VM to its guest system: buses, NIC models, boot devices,
// the profile and the time zone.

package vmops

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// VMGuest is the JSON form of these settings.
type VMGuest struct {
	CDROMs       []CDROM  `json:"cdroms,omitempty" doc:"its CD-ROM drives"`
	SATADisks    []string `json:"sataDisks,omitempty" doc:"its disks on the SATA bus"` // the other disks use virtio
	Boot         []string `json:"boot,omitempty" doc:"what it boots from first"`
	Profile      string   `json:"profile,omitempty" doc:"its guest profile"`
	Timezone     string   `json:"timezone,omitempty" doc:"time zone of its hardware clock"` // of the hardware clock, if it is not in UTC
	GenerationID string   `json:"generationId,omitempty" doc:"its generation ID"`           // changes with a rollback, clone or restore
}

func guestView(vm *pb.VM) VMGuest {
	w := VMGuest{Profile: vm.Profile, Timezone: vm.Timezone, GenerationID: vm.GenerationId}
	vm, _ = state.WithDrives(vm) // shows the drives that fit
	for _, d := range vm.Sata {
		if d.Cdrom {
			w.CDROMs = append(w.CDROMs, CDROM{Name: state.DriveName(len(w.CDROMs)), Volume: d.Volume})
		} else {
			w.SATADisks = append(w.SATADisks, d.Volume)
		}
	}
	for _, entry := range vm.Boot {
		w.Boot = append(w.Boot, strings.TrimPrefix(entry, state.BootDevice))
	}
	return w
}

func (w VMGuest) rows() (rows [][]string) {
	for _, row := range [][]string{{"SATA disks", strings.Join(w.SATADisks, " ")}, {"boot order", strings.Join(w.Boot, " ")},
		{"profile", w.Profile}, {"time zone", w.Timezone}, {"generation ID", w.GenerationID}} {
		if row[1] != "" {
			rows = append(rows, row)
		}
	}
	for _, d := range w.CDROMs {
		rows = append(rows, []string{d.Name, cmp.Or(d.Volume, "empty")})
	}
	return rows
}

// addSATA puts the disks of a new VM on a bus, and adds a drive for each of discs, where "" is none.
func addSATA(vm *pb.VM, bus string, discs []string) error {
	for _, name := range state.VolumesOf(vm) {
		if vm.Roles[name] == "" {
			if err := state.SetBus(vm, name, bus); err != nil {
				return err
			}
		}
	}
	for _, disc := range discs {
		if err := state.AddSATA(vm, &pb.SATADevice{Cdrom: true, Volume: disc}); err != nil {
			return err
		}
	}
	return nil
}

// connectDisk sets the transport and the bus of a disk in a definition. "" changes nothing.
func connectDisk(vm *pb.VM, volume, transport, bus string) error {
	if transport != "" {
		state.SetTransport(vm, volume, transport)
	}
	if bus == "" {
		return nil
	}
	listed, err := state.WithDrives(vm) // so that the disk does not take the port of a drive
	vm.Sata = listed.Sata
	return cmp.Or(state.CheckBus(bus), err, state.SetBus(vm, volume, bus))
}

// markBootDevices marks the entries of a boot order that name a drive or a NIC, and no volume of the VM.
func markBootDevices(vm *pb.VM) error {
	listed, err := state.WithDrives(vm)
	for i, n := range listed.Nics { // the state numbers the NICs of a new VM
		n.Name = cmp.Or(n.Name, fmt.Sprintf("nic%d", i))
	}
	devices := state.DevicesOf(listed)
	for i, entry := range vm.Boot {
		device := strings.TrimPrefix(entry, state.BootDevice)
		switch {
		case slices.Contains(state.VolumesOf(vm), entry):
		case slices.Contains(vm.Boot[:i], state.BootDevice+device):
			return status.Errorf(status.Invalid, "the boot order of VM %s has %s twice: name it once", vm.Name, device)
		case slices.Contains(devices, device):
			vm.Boot[i] = state.BootDevice + device
		default:
			return status.Errorf(status.Invalid, "VM %s cannot boot from %.40q, which is not one of its disks, CD-ROM drives or NICs: use %s",
				vm.Name, entry, strings.Join(append(state.VolumesOf(vm), devices...), ", "))
		}
	}
	return err
}

// checkTimezone refuses a time zone that does not exist.
func checkTimezone(vm *pb.VM) error {
	if vm.Timezone == "" {
		return nil
	}
	_, err := machine.LoadTimezone(vm.Timezone)
	return err
}

// warnOfNetworkBoot warns about NICs that cannot find a boot server, although the VM boots from them. It
// needs the addresses of a stored definition.
func (s VMService) warnOfNetworkBoot(vm *pb.VM) {
	for _, n := range vm.GetNics() {
		answered := slices.ContainsFunc(n.Addrs, func(text string) bool {
			p, err := netip.ParsePrefix(text)
			return err == nil && p.Addr().Is4()
		})
		switch boots := slices.Contains(vm.Boot, state.BootDevice+n.Name); {
		case boots && answered && n.BootFile == "":
			s.Say("warning: cairn answers the DHCP requests of %s, so it finds no boot server: name one with `cairn vm nic set %s %[1]s --boot-file tftp://ADDRESS/FILE`", n.Name, vm.Name)
		case boots && !answered && n.BootFile != "":
			s.Say("warning: the boot file of %s has no effect, because cairn assigns it no IPv4 address: your DHCP server must name the file", n.Name)
		}
	}
}

// nicModel returns the stored form of a user's word for a NIC model.
func nicModel(word string) (string, error) {
	switch word {
	case state.ModelVirtio:
		return "", nil
	case state.ModelE1000E:
		return word, nil
	}
	return "", status.Errorf(status.Invalid, "%.40q is not a valid NIC model: use %s or %s", word, state.ModelVirtio, state.ModelE1000E)
}
