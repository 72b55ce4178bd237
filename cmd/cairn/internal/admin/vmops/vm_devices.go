// This file changes the firmware, the TPM and the CD-ROM drives of a stopped VM.

package vmops

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// VMDevices describes changes of the devices that have a volume of their own. A nil field changes
// nothing.
type VMDevices struct {
	Firmware *string   `json:"firmware,omitempty" flag:"firmware" enum:"bios,uefi,uefi-secure" doc:"firmware of a stopped VM: bios, uefi or uefi-secure; another firmware starts with new UEFI variables"`
	TPM      *bool     `json:"tpm,omitempty" flag:"tpm" doc:"add a TPM 2.0 device to a stopped VM; --tpm=false removes it"`
	CDROMs   *[]string `json:"cdroms,omitempty" flag:"cdrom" shown:"" doc:"ISO image for each CD-ROM drive of a stopped VM, or - for an empty drive; '' removes all drives"`
}

// roleSuffixes are appended to a VM's name for the names of its auxiliary volumes.
var roleSuffixes = map[string]string{state.RoleCDROM: "-cdrom", state.RoleFirmware: "-uefi", state.RoleTPM: "-tpm", state.RoleSeed: "-seed"}

// stateBytes are the sizes of the volumes that a VM's host fills.
var stateBytes = map[string]uint64{state.RoleFirmware: machine.MemoryOfUEFI, state.RoleTPM: agent.TPMVolumeBytes}

// deviceChange collects the steps that change a VM's devices.
type deviceChange struct {
	*pb.AssembleVM
	vm   *pb.VM
	stem string // of the names of new volumes
}

func (s VMService) newDeviceChange(vm *pb.VM) deviceChange {
	if vm.Roles == nil {
		vm.Roles = map[string]string{}
	}
	stem := vm.Name
	if prefix := vm.GetNeeds().GetTenant() + "."; s.Meta.ForTenant() && !strings.HasPrefix(stem, prefix) {
		stem = prefix + stem // an administrator has named the VM, but a tenant user can create only such names
	}
	return deviceChange{&pb.AssembleVM{Put: &pb.PutVM{Vm: vm, Revision: vm.Revision}}, vm, stem}
}

// replace gives a role to the volume name, in the place of the one that had it. If name is "", the
// VM loses the device.
func (c deviceChange) replace(role, name string) {
	if old := state.VolumeWithRole(c.vm, role); old != "" {
		c.Retire = append(c.Retire, old)
		delete(c.vm.Roles, old)
		for _, list := range []*[]string{&c.vm.Disks, &c.vm.Boot} {
			if at := slices.Index(*list, old); at >= 0 {
				(*list)[at] = name
			}
			*list = NonEmpty(*list)
		}
	}
	if name == "" {
		return
	}
	if !slices.Contains(c.vm.Disks, name) {
		c.vm.Disks = append(c.vm.Disks, name)
	}
	c.vm.Roles[name] = role
	c.Updates = append(c.Updates, &pb.UpdateVolume{Volume: name, SetTags: map[string]string{state.AuxiliaryTag: c.vm.Name}})
}

// renew replaces the volume of a role by an empty one like disk, or by none if on is false.
func (c deviceChange) renew(role string, on bool, disk *pb.Volume) {
	name := ""
	if on {
		name = volumeops.WithSuffix(c.stem, roleSuffixes[role])
		c.Creates = append(c.Creates, &pb.CreateVolume{Name: name, SizeBytes: stateBytes[role], Tenant: disk.Tenant, WrappedBy: disk.WrappedBy})
	}
	c.replace(role, name)
}

// checkDevices refuses a definition whose devices no host could give it.
func checkDevices(vm *pb.VM) error {
	is := machine.Spec{Name: vm.Name, CPUs: int(vm.Cpus), MemoryBytes: vm.MemoryBytes, Disks: make([]machine.Disk, len(state.VolumesOf(vm)))}
	return cmp.Or(is.Possible(), checkTimezone(vm))
}

func (s VMService) commitDevices(ctx context.Context, c deviceChange) error {
	vm := c.vm
	if err := checkDevices(vm); err != nil {
		return err
	}
	if vm.Desired != "stopped" {
		return status.Errorf(status.Held, "VM %s is %s: stop it with `cairn vm stop %[1]s` before you change its firmware, TPM, CD-ROM drives or seed", vm.Name, vm.Desired)
	}
	res, err := s.Assemble(ctx, c.AssembleVM)
	s.reportRetired(res.GetVolumes())
	return err
}

// setDevices changes the devices of a stopped VM. Another firmware starts with new UEFI variables.
// The volumes that the VM gives up can be undeleted for at least a day.
func (s VMService) setDevices(ctx context.Context, name string, to VMDevices) error {
	vm, err := s.getWithDrives(ctx, name)
	if err != nil {
		return err
	}
	disk, err := s.Meta.Volume(ctx, vm.Volume)
	if err != nil {
		return err
	}
	c := s.newDeviceChange(vm)
	if admin.ValueOr(to.Firmware, "") == "bios" {
		to.Firmware = new("")
	}
	if to.Firmware != nil && *to.Firmware != vm.Firmware {
		vm.Firmware = *to.Firmware
		c.renew(state.RoleFirmware, vm.Firmware != "", disk)
	}
	if to.TPM != nil && *to.TPM != (state.VolumeWithRole(vm, state.RoleTPM) != "") {
		if err := s.checkNoUsedTPM(ctx, vm, ", which also removes the TPM"); err != nil {
			return err
		}
		c.renew(state.RoleTPM, *to.TPM, disk)
	}
	ports := len(vm.Sata)
	if to.CDROMs != nil {
		if err := s.setDrives(ctx, c, NonEmpty(*to.CDROMs)); err != nil {
			return err
		}
	}
	if len(c.Retire)+len(c.Updates) == 0 && len(vm.Sata) == ports {
		return nil
	}
	return s.commitDevices(ctx, c)
}

// addDevice gives a stopped VM an existing volume as its TPM state, UEFI variables, seed or disc, in
// the place of the one that it has.
func (s VMService) addDevice(ctx context.Context, name, volume, role string) error {
	if roleSuffixes[role] == "" {
		return status.Errorf(status.Invalid, "%q is not a role of a volume: use tpm, firmware, seed or cdrom", role)
	}
	vm, err := s.Get(ctx, name)
	if err != nil {
		return err
	}
	if volume, err = s.diskName(ctx, volume); err != nil || vm.Roles[volume] == role {
		return err
	}
	if err = s.checkFitsRole(ctx, volume, role); err == nil && role == state.RoleTPM {
		err = s.checkNoUsedTPM(ctx, vm, " first")
	}
	if err != nil {
		return err
	}
	c := s.newDeviceChange(vm)
	if c.replace(role, volume); role == state.RoleFirmware {
		vm.Firmware = cmp.Or(vm.Firmware, machine.UEFI)
	}
	return s.commitDevices(ctx, c)
}

// checkFitsRole refuses a volume that would be damaged, or missed elsewhere, as an auxiliary volume.
func (s VMService) checkFitsRole(ctx context.Context, volume, role string) error {
	v, err := s.Meta.Volume(ctx, volume)
	if err != nil {
		return err
	}
	if _, image := v.Tags[volumeops.ImageTag]; image {
		return status.Errorf(status.Invalid, "%s is an image: insert it with `cairn vm cdrom insert VM %[1]s`", volume)
	}
	if want := stateBytes[role]; want != 0 && v.SizeBytes != want {
		return status.Errorf(status.Invalid, "volume %s has %d bytes, so it is not the %s volume of a VM, which has %d", volume, v.SizeBytes, role, want)
	}
	vms, err := s.List(ctx)
	for _, vm := range vms {
		if slices.Contains(state.VolumesOf(vm), volume) {
			return status.Errorf(status.Held, "volume %s is a disk of VM %s: remove it from that VM first", volume, vm.Name)
		}
	}
	return err
}
