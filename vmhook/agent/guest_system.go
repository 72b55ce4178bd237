// This file translates the settings for a guest system between a VM's definition and its machine.

package agent

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/machine"
)

func guestOf(v *pb.VM) machine.Guest {
	g := machine.Guest{Windows: v.GetProfile() == state.ProfileWindows, Timezone: v.GetTimezone(), GenerationID: v.GetGenerationId()}
	for _, d := range state.Drives(v) {
		g.Drives = append(g.Drives, machine.Drive{Port: int(d.Port)})
	}
	return g
}

// describeGuest adds a running machine's SATA devices and Guest settings to its definition.
func describeGuest(v *pb.VM, s machine.Spec) {
	if v.Timezone, v.GenerationId = s.Guest.Timezone, s.Guest.GenerationID; s.Guest.Windows {
		v.Profile = state.ProfileWindows
	}
	for _, drive := range s.Guest.Drives {
		device := &pb.SATADevice{Port: uint32(drive.Port), Cdrom: true}
		if at := slices.IndexFunc(s.Disks, func(d machine.Disk) bool { return d.Slot == drive.Slot }); at >= 0 {
			device.Volume = s.Disks[at].Name
		}
		v.Sata = append(v.Sata, device)
	}
	for _, d := range s.Disks {
		if d.SATA && d.Kind == machine.Plain {
			v.Sata = append(v.Sata, &pb.SATADevice{Port: uint32(d.Port), Volume: d.Name})
		}
	}
}

// guestChanges describes the settings of a definition that a running machine gets only at its next start.
func guestChanges(v *pb.VM, was machine.Spec) (later []string) {
	for _, d := range was.Disks {
		if d.Kind == machine.Plain && slices.Contains(volumesOf(v), d.Name) && d.SATA != (state.SATAOf(v, d.Name) != nil) {
			later = append(later, "the bus of disk "+d.Name)
		}
	}
	for _, n := range was.NICs {
		if !machine.Pulled(n.Card) && slices.ContainsFunc(v.Nics, func(is *pb.NIC) bool {
			return is.Name == n.Card.Name && (is.Model != n.Card.Model || is.BootFile != n.Card.BootFile)
		}) {
			later = append(later, "the model and boot file of "+n.Card.Name)
		}
	}
	is := guestOf(v)
	if is.Windows != was.Guest.Windows {
		later = append(later, "its profile")
	}
	if is.Timezone != was.Guest.Timezone {
		later = append(later, "its time zone")
	}
	return later
}

// add hot-plugs a disk, or inserts a disc into the drive that the definition gives it.
func (e *vm) add(ctx context.Context, v *pb.VM, d machine.Disk) error {
	if d.Kind != machine.CDROM {
		return e.m.Plug(ctx, d)
	}
	return e.m.Insert(ctx, slices.Index(state.Drives(v), state.SATAOf(v, d.Name)), d)
}
