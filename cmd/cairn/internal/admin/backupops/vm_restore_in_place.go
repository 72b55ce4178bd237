// This file plans the restore of a backup into an existing VM.

package backupops

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// RestoreVMInto replaces the definition and the disks' contents of a stopped VM with those of a backup.
func (r RepoRef) RestoreVMInto(ctx context.Context, req RestoreInPlace) (done RestoredInPlace, err error) {
	if err := cmp.Or(req.checkRate(), r.checkRegistered(), state.CheckName("VM", req.Into)); err != nil {
		return done, err
	}
	s, chosen := vmops.VMs(r.Session), RestoreVM{Backup: req.Backup, Name: req.Into, Without: req.Without}
	vm, volumes, err := VMBackups(s.Session).withVolumes(ctx, req.Into)
	if err != nil {
		return done, err
	}
	m, original, err := r.chooseManifest(ctx, &chosen)
	if err != nil {
		return done, err
	}
	if err := checkSameVM(req.Backup, m, original, vm, volumes[vm.Volume]); err != nil {
		return done, err
	}
	from, err := planRestore(chosen, m, original)
	if err != nil {
		return done, err
	}
	p, err := planInto(from, vm, volumes)
	if err != nil {
		return done, err
	}
	if err := r.CheckSeen(ctx, req.Seen, []string{vm.Name}, "VM"); err != nil {
		return done, err
	}
	scope := &pb.TaskScope{Vm: vm.Name}
	for _, name := range state.VolumesOf(vm) {
		scope.WriteVolumes = append(scope.WriteVolumes, volumes[name].Id)
	}
	tenants := map[string]bool{}
	for i, part := range p.parts {
		tenant := cmp.Or(cmp.Or(part.into, volumes[vm.Volume]).GetTenant(), vm.GetNeeds().GetTenant())
		tenants[tenant] = true
		if err := cmp.Or(req.checkTenant(part.backup, cmp.Or(from.disks[i].Tenant, original.GetNeeds().GetTenant()), "VM "+vm.Name, tenant),
			req.CheckInto(part.backup, from.disks[i].Key, part.into)); err != nil {
			return done, err
		}
		if d := from.disks[i]; part.into == nil {
			v, err := Backups(s.Session).restoredVolume(ctx, part.create, backup.VolumeSettings{Tenant: d.Tenant, Key: d.Key})
			if err != nil {
				return done, err
			}
			if scope.Creates = true; v.WrappedBy != "" && !slices.Contains(scope.Keys, v.WrappedBy) {
				scope.Keys = append(scope.Keys, v.WrappedBy)
			}
		}
	}
	for tenant := range tenants {
		if err := req.checkNotFormer(ctx, r, chosen.Backup, manifestName(chosen.Backup), tenant); err != nil {
			return done, err
		}
	}
	args := req
	args.Backup, args.OverwriteOption = chosen.Backup, OverwriteOption{} // the task does not check again
	done, err = r.startInPlace(ctx, args, "VM", scope, func() error { return VMBackups(s.Session).checkReturningDisks(ctx, from, p) })
	if r.chooseAgain(ctx, req.Backup, manifestName(chosen.Backup), err) {
		return r.RestoreVMInto(ctx, req)
	}
	return done, err
}

// withVolumes returns a VM, and its volumes by their names in its definition.
func (s VMBackupService) withVolumes(ctx context.Context, name string) (*pb.VM, map[string]*pb.Volume, error) {
	vm, err := vmops.VMs(s.Session).Get(ctx, name)
	volumes := map[string]*pb.Volume{}
	for _, disk := range state.VolumesOf(vm) {
		if err == nil {
			volumes[disk], err = s.Meta.Volume(ctx, disk)
		}
	}
	return vm, volumes, err
}

// checkReturningDisks refuses if another volume has the name of a disk that the restore must create.
func (s VMBackupService) checkReturningDisks(ctx context.Context, from *vmRestore, p inPlacePlan) error {
	for i, part := range p.parts {
		if part.into != nil {
			continue
		}
		err := volumeops.Volumes(s.Session).Unnamed(ctx, part.create.Name)
		if status.Of(err) == status.Exists {
			return status.Errorf(status.Exists, "volume %s exists, but is not a disk of VM %s: to overwrite it, run `cairn vm disk add %[2]s %[1]s` first; "+
				"otherwise rename it, or add --without %[3]s", part.create.Name, from.Name, from.disks[i].Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// matchDisks maps the volumes of a backup's definition to those of vm that take their place: by name,
// by the name that a copy would have, as the first disk, or by their role.
func matchDisks(original, vm *pb.VM) map[string]string {
	names, free, ofCopy := map[string]string{}, state.VolumesOf(vm), vmops.VolumeNamesFor(original, vm.Name)
	for _, same := range []func(was, is string) bool{
		func(was, is string) bool { return was == is },
		func(was, is string) bool { return ofCopy[was] == is },
		func(was, is string) bool { return was == original.Volume && is == vm.Volume },
		func(_, is string) bool { return vm.Roles[is] != "" && vm.Roles[is] != state.RoleCDROM },
	} {
		for _, was := range state.VolumesOf(original) {
			at := slices.IndexFunc(free, func(is string) bool { return original.Roles[was] == vm.Roles[is] && same(was, is) })
			if at >= 0 && names[was] == "" {
				names[was] = free[at]
				free = slices.Delete(free, at, at+1)
			}
		}
	}
	return names
}

// planInto returns a plan with one part for each of from.disks. A disk that is left out stays as it is.
func planInto(from *vmRestore, vm *pb.VM, volumes map[string]*pb.Volume) (inPlacePlan, error) {
	p, names, first := inPlacePlan{vm: proto.CloneOf(from.original)}, matchDisks(from.original, vm), volumes[vm.Volume]
	left := maps.Clone(names)
	from.disks = slices.DeleteFunc(from.disks, manifestDisk.leftOut)
	for _, d := range from.disks {
		part := inPlacePart{backup: d.Backup, into: volumes[names[d.Name]]}
		if delete(left, d.Name); part.into == nil {
			names[d.Name] = from.names[d.Name]
			part.create = RestoreBackup{Backup: d.Backup, Name: names[d.Name], Tenant: new(first.GetTenant()), Key: first.GetWrappedBy()}
			if p.vm.Roles[d.Name] != "" {
				part.create.Tags = map[string]string{state.AuxiliaryTag: vm.Name}
			}
		}
		p.parts = append(p.parts, part)
	}
	if left[state.VolumeWithRole(p.vm, state.RoleFirmware)] != "" { // UEFI variables fit only their own firmware
		p.vm.Firmware = vm.Firmware
	}
	switch volume := state.VolumeWithRole(p.vm, state.RoleSeed); {
	case names[volume] == "":
		p.vm.StaleSeed = nil
	case left[volume] != "":
		p.vm.StaleSeed = vm.StaleSeed
	case p.vm.Name != vm.Name: // the guest must not take the original's identity
		p.vm.StaleSeed = &pb.SeedChange{Hostname: seed.HostnameOf(vm.Name)}
	case p.vm.StaleSeed == nil && !sameNICs(p.vm, vm):
		p.vm.StaleSeed = &pb.SeedChange{NicsOnly: true}
	}
	p.vm.Name = vm.Name
	return p, state.RenameVolumes(p.vm, names)
}

func sameNICs(a, b *pb.VM) bool {
	return slices.EqualFunc(a.Nics, b.Nics, func(x, y *pb.NIC) bool { return proto.Equal(x, y) })
}

// planVMInPlace reads the manifest in the task, and reports what else changes besides the disks' contents.
func planVMInPlace(ctx context.Context, r *admin.TaskRun, repo *backup.Repo, req RestoreInPlace) (p inPlacePlan, err error) {
	s := vmops.VMs(r.Session)
	vm, volumes, err := VMBackups(s.Session).withVolumes(ctx, r.Task().Scope.Vm)
	if err != nil {
		return p, err
	}
	chosen := RestoreVM{Backup: req.Backup, Name: vm.Name, Without: req.Without}
	if err := VMBackups(s.Session).distrustTenant(ctx, repo, &chosen); err != nil {
		return p, err
	}
	from, err := VMBackups(s.Session).readRestore(ctx, repo, chosen)
	if err != nil {
		return p, err
	}
	if p, err = planInto(from, vm, volumes); err != nil {
		return p, err
	}
	if was := p.vm; r.Task().Tenant+chosen.writtenBy != "" && (was.Kernel != vm.Kernel || was.Initrd != vm.Initrd || was.Append != vm.Append) {
		s.Say("warning: VM %s keeps its kernel settings, because a tenant may not choose them", vm.Name)
		was.Kernel, was.Initrd, was.Append = vm.Kernel, vm.Initrd, vm.Append
	}
	if !sameNICs(p.vm, vm) {
		s.Say("VM %s keeps its NICs, which differ from those in the backup", vm.Name)
	}
	for _, name := range state.VolumesOf(vm) {
		if !slices.Contains(state.VolumesOf(p.vm), name) {
			s.Say("volume %s is not in the backup: it is removed from VM %s with its data intact, and returns if you undo the restore", name, vm.Name)
		}
	}
	return p, nil
}
