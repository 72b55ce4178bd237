// This file leaves disks out of a VM's backup, and replaces them with empty ones in a restore.

package backupops

import (
	"context"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// partialBackupKind is the kind of a "vm-backup" that leaves disks out, which an older host would ignore.
const partialBackupKind = "vm-backup-without"

// emptyDisk is what a manifest records of a disk that has no backup.
type emptyDisk struct {
	SizeBytes uint64                `json:"sizeBytes"`
	Settings  backup.VolumeSettings `json:"settings"`
}

// taskKind returns the kind of the backup's task, unless r leaves out a volume that it must not.
func (r BackUpVM) taskKind(vm *pb.VM) (string, error) {
	for _, name := range r.Without {
		if !state.IsDataDisk(vm, name) {
			return "", status.Errorf(status.Invalid, "%q is not a data disk of VM %s: --without takes the disks after the first, which `cairn vm show %[2]s` lists", name, vm.Name)
		}
	}
	if len(r.Without) > 0 {
		return partialBackupKind, nil
	}
	return "vm-backup", nil
}

// trimSnapshot deletes the parts of a backup's snapshot that are left out, and returns the other volumes.
func (s VMBackupService) trimSnapshot(ctx context.Context, snap *pb.VMSnapshot, without []string) (volumes []uint64, err error) {
	for _, m := range snap.Volumes {
		if !slices.Contains(without, m.Name) {
			volumes = append(volumes, m.VolumeId)
		} else if err := Backups(s.Session).deleteBackupSnapshot(ctx, m.Name, snap.Name); err != nil {
			return nil, err
		}
	}
	return volumes, nil
}

// leaveOut records a disk that gets no backup in a manifest, unless it has been purged since the snapshot.
func (s VMBackupService) leaveOut(ctx context.Context, m *vmManifest, member *pb.VMVolume) error {
	v, err := s.Meta.Volume(ctx, volumeops.ByID(member.VolumeId))
	if status.Of(err) == status.NotFound {
		return nil
	} else if err != nil {
		return err
	}
	s.Say("leaving out disk %s", member.Name)
	m.Version = manifestVersion
	m.Disks = append(m.Disks, manifestDisk{Name: member.Name, Tenant: v.Tenant, Key: v.WrappedBy, Empty: &emptyDisk{v.SizeBytes, *settingsOf(v)}})
	return nil
}

// restoreDisk is Restore for a disk of a VM. One that was left out comes back empty.
func (s BackupService) restoreDisk(ctx context.Context, repo *backup.Repo, r RestoreBackup, d manifestDisk) error {
	if !d.leftOut() {
		return s.Restore(ctx, repo, r)
	}
	was := d.Empty.Settings
	if r.Bare {
		was = backup.VolumeSettings{Tenant: was.Tenant, Key: was.Key}
	}
	v, err := s.restoredVolume(ctx, r, was)
	if err != nil {
		return err
	}
	s.Say("disk %s was left out of the backup, so volume %s is empty", d.Name, r.Name)
	for _, choice := range restoreChoices(v, was) {
		op := choice.Proto()
		op.SizeBytes, op.Tags, op.Oversize = d.Empty.SizeBytes, maps.Clone(r.Tags), !op.Thick
		err = volumeops.Volumes(s.Session).FillVolume(ctx, op, func(*copier.Target, bool) error {
			made, err := s.Meta.Volume(ctx, op.Name) // by now the temporary name
			if err != nil {
				return err
			}
			s.warnOfDifferences(r, was, made)
			return s.applyTagsAndQoS(ctx, made.Id, was)
		})
		if kind := status.Of(err); kind != status.NoSpace && kind != status.Permission {
			break
		}
	}
	if err != nil {
		return r.explain(err, was, v)
	}
	return s.applyPartOf(ctx, r.Name, was)
}
