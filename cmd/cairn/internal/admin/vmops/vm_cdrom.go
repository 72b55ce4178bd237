// This file manages a VM's CD-ROM drives and their discs. A disc is a clone of an image.

package vmops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// EmptyDrive takes the place of an image's name for a drive without a disc.
const EmptyDrive = "-"

// CDROM is the JSON form of a CD-ROM drive.
type CDROM struct {
	_ struct{} `doc:"a CD-ROM drive"`

	Name   string `json:"name" doc:"name"`
	Volume string `json:"volume,omitempty" doc:"the disc; absent if the drive is empty"`
}

// discName returns a name for the disc in a VM's drive number n, which no other volume of the VM has.
func discName(vm *pb.VM, stem string, n int) string {
	for ; ; n++ {
		suffix := roleSuffixes[state.RoleCDROM]
		if n > 0 {
			suffix += fmt.Sprint(n)
		}
		if name := volumeops.WithSuffix(stem, suffix); !slices.Contains(state.VolumesOf(vm), name) {
			return name
		}
	}
}

// empty takes the disc out of drive number n, which keeps the disc's place in the boot order.
func (c deviceChange) empty(n int) {
	drive := state.Drives(c.vm)[n]
	if drive.Volume == "" {
		return
	}
	if at := slices.Index(c.vm.Boot, drive.Volume); at >= 0 {
		c.vm.Boot[at] = state.BootDevice + state.DriveName(n)
	}
	c.Retire = append(c.Retire, drive.Volume)
	c.vm.Disks = slices.DeleteFunc(c.vm.Disks, func(name string) bool { return name == drive.Volume })
	delete(c.vm.Roles, drive.Volume)
	drive.Volume = ""
}

// load puts a new clone of an image into drive number n, or leaves it empty. n may be the number of
// drives, which adds one.
func (s VMService) load(ctx context.Context, c deviceChange, n int, image string) error {
	if n == len(state.Drives(c.vm)) {
		if err := state.AddSATA(c.vm, &pb.SATADevice{Cdrom: true}); err != nil {
			return err
		}
	}
	if c.empty(n); image == EmptyDrive {
		return nil
	}
	disk, err := s.Meta.Volume(ctx, c.vm.Volume)
	if err == nil {
		_, err = volumeops.Images(s.Session).Find(ctx, image)
	}
	if err != nil {
		return err
	}
	disc := discName(c.vm, c.stem, n)
	if _, err := s.Meta.Volume(ctx, disc); err == nil && !slices.Contains(c.Retire, disc) { // an earlier disc that has clones, or a user's volume
		disc = volumeops.WithSuffix(disc, "-"+volumeops.RandomWord())
	}
	c.Clones = append(c.Clones, &pb.CloneVolume{Volume: image, Snapshot: volumeops.ImageSnapshot, Name: disc, Tenant: &disk.Tenant})
	c.Updates = append(c.Updates, &pb.UpdateVolume{Volume: disc, SetTags: map[string]string{state.AuxiliaryTag: c.vm.Name}})
	c.vm.Disks, c.vm.Roles[disc], state.Drives(c.vm)[n].Volume = append(c.vm.Disks, disc), state.RoleCDROM, disc
	return nil
}

// setDrives gives a VM one drive for each image, and no others.
func (s VMService) setDrives(ctx context.Context, c deviceChange, images []string) error {
	drives := state.Drives(c.vm)
	for n := range drives {
		c.empty(n)
	}
	c.vm.Sata = slices.DeleteFunc(c.vm.Sata, func(d *pb.SATADevice) bool { return slices.Index(drives, d) >= len(images) })
	for n, image := range images {
		if err := s.load(ctx, c, n, image); err != nil {
			return err
		}
	}
	return nil
}

// InsertDisc names an image and the drive to put it into.
type InsertDisc struct {
	request.Acts

	VM    string `json:"-" path:"name" doc:"name of the VM"`
	Image string `json:"image" doc:"ISO image to insert"`
	Drive string `json:"drive,omitempty" flag:"drive" sample:"cdrom1" doc:"drive, such as cdrom1 (default: the first empty drive, or the only drive)"`
	Crossing
}

// InsertDisc puts an image into a drive of a stopped or running VM, in the place of any disc there.
// Without a drive's name, it takes the first empty drive, or else the only one. A stopped VM gets
// the drive if it is the next one.
func (s VMService) InsertDisc(ctx context.Context, r InsertDisc) error {
	if _, err := volumeops.Images(s.Session).Find(ctx, r.Image); err != nil {
		return err
	}
	if err := s.checkAddition(ctx, r.VM, r.Crossing, VMParts{images: []string{r.Image}}); err != nil {
		return err
	}
	return s.changeDisc(ctx, r.VM, r.Drive, r.Image)
}

// EjectDisc names the drive to empty.
type EjectDisc struct {
	request.Sets `kind:"guest"`

	VM    string `json:"-" path:"name" doc:"name of the VM"`
	Drive string `json:"drive,omitempty" flag:"drive" sample:"cdrom1" doc:"drive, such as cdrom1 (default: the only drive with a disc)"`
}

// EjectDisc empties a drive of a stopped or running VM. Without a drive's name, it takes the only
// drive that has a disc.
func (s VMService) EjectDisc(ctx context.Context, r EjectDisc) error {
	return s.changeDisc(ctx, r.VM, r.Drive, EmptyDrive)
}

// changeDisc ejects on the host, changes the definition and its volumes in one command, and inserts on
// the host. The machine thus never has a volume that the definition lacks.
func (s VMService) changeDisc(ctx context.Context, name, drive, image string) error {
	vm, err := s.getWithDrives(ctx, name)
	if err != nil {
		return err
	}
	n, err := chooseDrive(vm, drive, image != EmptyDrive)
	if err != nil {
		return err
	}
	if step := vm.GetQueue().GetStep(); vm.Host != "" && step != "" {
		return status.Errorf(status.Conflict, "VM %s is %s: retry when `cairn vm show %[1]s` shows no step", name, step)
	}
	c := s.newDeviceChange(vm)
	if err := s.load(ctx, c, n, image); err != nil || len(c.Retire)+len(c.Clones) == 0 {
		return err
	}
	if err := checkDevices(vm); err != nil {
		return err
	}
	if vm.Host != "" && len(c.Retire) > 0 {
		err := metaclient.TellHost(ctx, s.Meta, vm.Host, pb.HostControlClient.UnplugVM, &pb.UnplugVMRequest{Vm: name, Disk: c.Retire[0]})
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	if _, err = s.Assemble(ctx, c.AssembleVM); err == nil {
		return s.applyDisc(ctx, vm, state.Drives(vm)[n].Volume)
	}
	if len(c.Retire) > 0 { // the definition still has the old disc
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		if aerr := s.applyDefinition(ctx, vm); aerr != nil {
			s.Say("warning: drive %s of VM %s may be empty until the VM's next start: %v", state.DriveName(n), name, aerr)
		}
	}
	return err
}

// applyDisc gives a running VM the disc of its definition. It leaves out other changes that wait for a
// restart, which would read as if the disc had not been changed.
func (s VMService) applyDisc(ctx context.Context, vm *pb.VM, disc string) error {
	later, err := s.changeMachine(ctx, vm)
	s.reportPending(vm.Name, slices.DeleteFunc(later, func(what string) bool { return what != "disk "+disc }))
	return err
}

// chooseDrive returns the number of the drive that an insert or an eject is for.
func chooseDrive(vm *pb.VM, want string, insert bool) (int, error) {
	drives := state.Drives(vm)
	var names []string
	var fit []int
	for n, d := range drives {
		if names = append(names, state.DriveName(n)); insert == (d.Volume == "") {
			fit = append(fit, n)
		}
	}
	switch {
	case slices.Contains(names, want):
		return slices.Index(names, want), nil
	case insert && (want == state.DriveName(len(drives)) || want == "" && len(drives) == 0):
		if vm.Desired != "stopped" {
			return 0, status.Errorf(status.Held, "VM %s is %s, and CD-ROM drives cannot be hot-plugged: stop it with `cairn vm stop %[1]s` to add drive %[3]s", vm.Name, vm.Desired, state.DriveName(len(drives)))
		}
		return len(drives), nil
	case want != "" || len(drives) == 0:
		return 0, status.Errorf(status.NotFound, "VM %s has no CD-ROM drive%s: `cairn vm show %[1]s` lists its drives", vm.Name, strings.TrimRight(" "+want, " "))
	case len(fit) == 1 || len(fit) > 1 && insert:
		return fit[0], nil
	case len(drives) == 1 || len(fit) == 0 && !insert:
		return 0, nil
	}
	return 0, status.Errorf(status.Invalid, "VM %s has discs in several drives: choose one of %s with --drive", vm.Name, strings.Join(names, ", "))
}

// getWithDrives returns a VM's definition with all its drives listed, even if an older version wrote it.
func (s VMService) getWithDrives(ctx context.Context, name string) (*pb.VM, error) {
	vm, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	return state.WithDrives(vm)
}
