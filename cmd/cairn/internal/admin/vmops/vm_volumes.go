// This file creates the volumes that belong to a single VM.

package vmops

import (
	"cmp"
	"context"
	"errors"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/agent"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// createWithVolumes creates a VM together with its own volumes: a first disk that is empty or a
// clone of an image, a cloud-init seed with a new instance ID, its discs, and the UEFI and TPM
// state. If a step fails, the earlier steps are rolled back.
func (s VMService) createWithVolumes(ctx context.Context, vm *pb.VM, from CreateVM) (_ *pb.VM, err error) {
	content, err := from.content(cmp.Or(from.Hostname, seed.HostnameOf(vm.Name)))
	if err == nil && from.Image != "" {
		err = s.checkSeed(content)
	}
	if err == nil {
		err = s.CheckNameFree(ctx, vm.Name)
	}
	if err != nil {
		return nil, err
	}
	var made []string
	defer func() {
		for _, name := range made {
			if err != nil {
				err = errors.Join(err, volumeops.Volumes(s.Session).DiscardVolume(name))
			}
		}
	}()
	vm.Volume = cmp.Or(vm.Volume, vm.Name)
	disk, err := s.firstDisk(ctx, vm, from)
	if err == nil && from.makesDisk() {
		made = append(made, disk.Name)
	}
	if err == nil && from.Image != "" && from.Replicas != 0 {
		err = volumeops.Volumes(s.Session).SetReplicas(ctx, disk.Name, from.Replicas)
	}
	if err != nil {
		return nil, err
	}
	vm.Roles = map[string]string{}
	var discs []string // by drive
	own := func(to *pb.VM, role machine.Kind, make func(name string) error) error {
		name := volumeops.WithSuffix(vm.Name, roleSuffixes[string(role)])
		if role == machine.CDROM {
			name = discName(to, to.Name, len(discs))
		}
		if err := make(name); err != nil {
			return err
		}
		made = append(made, name)
		to.Disks, to.Roles[name] = append(to.Disks, name), string(role)
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		return volumeops.Volumes(s.Session).Tag(ctx, name, volumeops.SeedTag, vm.Name)
	}
	for _, image := range from.CDROMs {
		disc := ""
		if image != EmptyDrive && err == nil {
			err = own(vm, machine.CDROM, func(name string) (err error) {
				disc = name
				_, err = volumeops.Images(s.Session).Clone(ctx, image, name, disk.Tenant, "", 0)
				return err
			})
		}
		discs = append(discs, disc)
	}
	if err == nil && vm.Firmware != "" {
		err = own(vm, machine.Firmware, s.stateVolumeCreator(ctx, disk, from.Replicas, machine.MemoryOfUEFI))
	}
	if err == nil && from.TPM {
		err = own(vm, machine.TPM, s.stateVolumeCreator(ctx, disk, from.Replicas, agent.TPMVolumeBytes))
	}
	if err != nil {
		return nil, err
	}
	whole, cancel := admin.Uninterruptible(ctx) // otherwise it would be unknown whether the VM exists
	defer cancel()
	def, err := s.define(whole, vm, from.Transport, from.Bus, discs)
	if err != nil || from.Image == "" {
		return def, err
	}
	return s.createSeed(ctx, def, content, func(bytes uint64) error {
		return own(def, machine.Seed, s.stateVolumeCreator(ctx, disk, from.Replicas, bytes))
	})
}

// firstDisk finds, clones or creates the first disk of a new VM.
func (s VMService) firstDisk(ctx context.Context, vm *pb.VM, from CreateVM) (*pb.Volume, error) {
	switch {
	case !from.makesDisk():
		return s.Meta.Volume(ctx, vm.Volume)
	case from.Image != "":
		return volumeops.Images(s.Session).Clone(ctx, from.Image, vm.Volume, vm.GetNeeds().GetTenant(), from.Key, from.Size)
	}
	ctx, cancel := admin.Uninterruptible(ctx) // otherwise it would be unknown whether the volume exists
	defer cancel()
	return volumeops.Volumes(s.Session).Create(ctx, volumeops.CreateVolume{Name: vm.Volume, SizeBytes: from.Size, Replicas: from.Replicas, Tenant: vm.GetNeeds().GetTenant(), WrappedBy: from.Key})
}

// createSeed gives a VM that has just been defined its seed, which needs the NICs' addresses. addVolume
// adds a blank one to vm. If a step fails, the VM is deleted.
func (s VMService) createSeed(ctx context.Context, vm *pb.VM, content seed.Seed, addVolume func(bytes uint64) error) (*pb.VM, error) {
	do := func(cmd *pb.Command) (*pb.Result, error) {
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		return s.Meta.Do(ctx, cmd)
	}
	if vm.Roles == nil {
		vm.Roles = map[string]string{}
	}
	var res *pb.Result
	err := addVolume(seedBytes(vm, content))
	if err == nil {
		res, err = do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm}}})
	}
	if err == nil {
		err = s.fillSeed(ctx, res.Vm, content)
	}
	if err == nil {
		whole, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		err = s.RenewSeed(whole, res.Vm)
	}
	if err != nil {
		_, derr := do(&pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: vm.Name, Discard: true}}})
		return nil, errors.Join(err, derr)
	}
	return res.Vm, nil
}

// stateVolumeCreator returns a function that creates an empty volume for the VM's host to fill. The
// volume has the same tenant and wrapping key as disk.
func (s VMService) stateVolumeCreator(ctx context.Context, disk *pb.Volume, replicas uint32, sizeBytes uint64) func(name string) error {
	return func(name string) error {
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		return s.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: sizeBytes, Replicas: replicas, Tenant: disk.Tenant, WrappedBy: disk.WrappedBy}}})
	}
}
