// This file backs up a whole VM.

package backupops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// BackUpVM describes a backup of a VM. It is also the arguments of a task of the kind "vm-backup".
type BackUpVM struct {
	request.Acts

	VM string `json:"vm" doc:"VM to back up"`
	BackupOptions
	Without []string `json:"without,omitempty" flag:"without,list" doc:"data disks to leave out, separated by commas; a restore creates them empty"`

	Repository string `json:"-" path:"name" doc:"name of the repository"`
	BreakLock  bool   `json:"-"` // proceed even if another command holds the repository's locks
	NewRepositoryOption
}

// BackUp backs up a VM's definition and volumes as they are now: in a task if r.Repository is the name
// of a registered one, and otherwise in this process, to the repository that open returns. open is
// called with the volumes to back up.
func (s VMBackupService) BackUp(ctx context.Context, r BackUpVM, open func([]*pb.Volume) (*backup.Repo, error)) (made VMBackup, err error) {
	repository := r.Repository
	vm, err := vmops.VMs(s.Session).Get(ctx, r.VM)
	if err := cmp.Or(r.checkRate(), err); err != nil {
		return made, err
	}
	kind, err := r.taskKind(vm)
	if err != nil {
		return made, err
	}
	scope := &pb.TaskScope{Vm: vm.Name, Locks: []string{fmt.Sprintf("back up VM %s to %s", vm.Name, repository)}}
	var volumes []*pb.Volume
	for _, name := range state.VolumesOf(vm) {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return made, err
		}
		if scope.ReadVolumes = append(scope.ReadVolumes, v.Id); !slices.Contains(r.Without, name) {
			volumes = append(volumes, v)
		}
	}
	if repository != "" {
		row, err := Repositories(s.Session).get(ctx, repository)
		if err == nil {
			err = r.CheckRegistered(row, volumes...)
		}
		if err != nil {
			return made, err
		}
		err = Repositories(s.Session).Run(ctx, repository, admin.TaskSpec{Kind: kind, Arguments: r, Summary: fmt.Sprintf("back up VM %s to %s", vm.Name, repository), Scope: scope}, &made)
		return made, Backups(s.Session).awaitInstant(ctx, err)
	}
	run, err := admin.Tasks(s.Session).Here(notRegistered)
	if err != nil {
		return made, err
	}
	repo, err := open(volumes)
	if err != nil {
		return made, err
	}
	if err := repo.CheckTakesBackups(); err != nil {
		return made, err
	}
	err = WithLock(ctx, repo, manifestName(vm.Name), s.Who, s.Say, r.BreakLock, func(ctx context.Context) (err error) {
		if err = s.dropInterrupted(ctx, repo, vm, r.BreakLock); err == nil {
			made, err = s.backUpSteps(ctx, run, repo, r)
		}
		return err
	})
	return made, err
}

// dropInterrupted drops what a killed command has left incomplete. The caller holds the VM's lock.
// The next backup reuses the objects, and then deletes the snapshots.
func (s VMBackupService) dropInterrupted(ctx context.Context, repo *backup.Repo, vm *pb.VM, breakLock bool) error {
	if breakLock {
		if err := Backups(s.Session).locked(ctx, repo, state.VolumesOf(vm), true, func(context.Context) error { return nil }); err != nil {
			return err
		}
	}
	for _, name := range append(state.VolumesOf(vm), manifestName(vm.Name)) {
		running, err := repo.Running(ctx, name)
		if err != nil {
			return err
		}
		for _, x := range running {
			if x.VM != vm.Name || x.Task != 0 || holdsPacks(x) && len(x.Parts) == 0 {
				continue
			}
			s.Say("discarding the incomplete backup %s; a new snapshot replaces it", x.Name())
			if err := repo.Drop(ctx, x); err != nil {
				return err
			}
		}
	}
	return nil
}

func runVMBackup(ctx context.Context, run *admin.TaskRun) (any, error) {
	var r BackUpVM
	if err := run.Arguments(&r); err != nil {
		return nil, err
	}
	repo, err := Repositories(run.Session).Open(ctx, run.Task().Scope.GetRepository())
	if err != nil {
		return nil, err
	}
	made, err := VMBackups(run.Session).backUpSteps(ctx, run, repo, r)
	return made, Repositories(run.Session).outsideCause(err)
}

// backUpSteps runs the steps "snapshot", "copy" and "bases". Their cursor is the backup's ID.
func (s VMBackupService) backUpSteps(ctx context.Context, run *admin.TaskRun, repo *backup.Repo, r BackUpVM) (made VMBackup, err error) {
	var id string
	if err := run.Cursor(&id); err != nil {
		return made, err
	}
	if run.Step() != "bases" {
		snap, err := s.snapshotForBackup(ctx, run, repo, r.VM, &id)
		if err != nil {
			return made, err
		}
		volumes, err := s.trimSnapshot(ctx, snap, r.Without)
		if err == nil {
			_, err = s.BackUpSnapshot(ctx, repo.Limited(r.Rate), snap, volumes, SnapshotBackup{ID: id, Full: r.Full})
		}
		if err != nil {
			if run.ID() == 0 && ctx.Err() == nil { // a task's snapshot is deleted with the task
				s.abandonBackup(ctx, repo, snap, err)
			}
			return made, err
		}
		if err := run.Commit(ctx, "bases", id); err != nil {
			return made, err
		}
	}
	manifest, err := repo.Find(ctx, manifestName(r.VM)+"@"+id)
	if err != nil {
		return made, err
	}
	l := backup.Listing{Documents: []*backup.Index{manifest}}
	for _, part := range manifest.Parts {
		x, err := repo.Find(ctx, part)
		if err != nil {
			return made, err
		}
		l.Complete = append(l.Complete, x)
		if err := Backups(s.Session).KeepAsBase(ctx, repo, x); err != nil && status.Of(err) != status.NotFound { // a volume that is gone needs no base
			return made, err
		}
	}
	return vmBackupsOf(l)[0], nil
}

// abandonBackup deletes the snapshot and the incomplete parts of a backup that has failed.
func (s VMBackupService) abandonBackup(ctx context.Context, repo *backup.Repo, snap *pb.VMSnapshot, cause error) {
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	if err := vmops.VMs(s.Session).MarkSnapshotDeleted(ctx, snap.Vm.Name, snap.Name); err != nil {
		s.Say("warning: snapshot %s of VM %s stays until the next backup: %v", snap.Name, snap.Vm.Name, err)
		return
	}
	id := strings.TrimPrefix(snap.Name, backupSnapshot)
	for _, m := range snap.Volumes {
		dropFailed(ctx, repo, m.Name, id, cause)
	}
}

// snapshotForBackup takes the snapshot of a backup, unless an earlier attempt has. The backup's ID is
// committed first, so that the snapshot is found again.
func (s VMBackupService) snapshotForBackup(ctx context.Context, run *admin.TaskRun, repo *backup.Repo, vm string, id *string) (*pb.VMSnapshot, error) {
	if *id != "" {
		snap, err := vmops.VMs(s.Session).SnapshotNamed(ctx, vm, backupSnapshot+*id)
		if run.Step() == "copy" || err != nil && status.Of(err) != status.NotFound {
			return snap, err
		}
		if snap.GetOwner() == run.Owner() {
			return snap, run.Commit(ctx, "copy", *id)
		}
	}
	if err := repo.CheckTakesBackups(); err != nil { // before there is a snapshot to leave behind
		return nil, err
	}
	var err error
	if *id, err = unusedBackupID(ctx, repo, manifestName(vm)); err != nil {
		return nil, err
	}
	if err := run.Commit(ctx, "snapshot", *id); err != nil {
		return nil, err
	}
	owner := run.Owner()
	if owner == "" { // nothing cleans up after a killed command but the next backup
		owner = BaseOwner(repo)
	}
	snap, err := vmops.VMs(s.Session).Snapshot(ctx, vmops.SnapshotVM{VM: vm, Name: backupSnapshot + *id, Owner: owner})
	if err != nil {
		return nil, err
	}
	return snap, run.Commit(ctx, "copy", *id)
}

// BackUpSnapshot backs up the given volumes of a VM's snapshot, and then writes the manifest, whose index it
// returns. like gives the ID and the options; its Volume, Snapshot and VM are ignored. If it is
// repeated, it resumes. It deletes no snapshot.
func (s VMBackupService) BackUpSnapshot(ctx context.Context, repo *backup.Repo, snap *pb.VMSnapshot, volumes []uint64, like SnapshotBackup) (*backup.Index, error) {
	m := vmManifest{Version: 1, ID: like.ID, Frozen: snap.Frozen}
	x := &backup.Index{Volume: manifestName(snap.Vm.Name), ID: like.ID, Snapshot: snap.Name, CutUnixNs: snap.CreatedUnixNs,
		VM: snap.Vm.Name, Policy: like.Policy, Sequence: like.Sequence, Tiers: like.Tiers, Rewrite: like.Rewrite}
	like.Snapshot, like.VM = snap.Name, snap.Vm.Name
	members := slices.DeleteFunc(slices.Clone(snap.Volumes), func(m *pb.VMVolume) bool { return !slices.Contains(volumes, m.VolumeId) })
	disk := func(i int) SnapshotBackup {
		like.Volume = members[i].VolumeId
		return like
	}
	for i := range s.InParts(len(members), func(i int) int64 { return Backups(s.Session).bytesToCopy(ctx, repo, disk(i)) }) {
		member := members[i]
		part, err := Backups(s.Session).CopySnapshot(ctx, repo, disk(i))
		if err != nil {
			return nil, fmt.Errorf("cannot back up volume %s of VM %s: %w", member.Name, snap.Vm.Name, err)
		}
		settings := admin.ValueOr(part.Settings, backup.VolumeSettings{})
		m.Disks = append(m.Disks, manifestDisk{Name: member.Name, Backup: part.Name(), Tenant: settings.Tenant, Key: settings.Key})
		x.Parts, x.ClusterUUID, x.Order = append(x.Parts, part.Name()), part.ClusterUUID, max(x.Order, part.Order)
	}
	for _, member := range snap.Volumes {
		if slices.Contains(members, member) {
			continue
		}
		if err := s.leaveOut(ctx, &m, member); err != nil {
			return nil, err
		}
	}
	x.Lineage = lineageOf(x.ClusterUUID, policy.OfVM(snap.Vm, nil), snap.Lineage, like.successor)
	x.Settings = &backup.VolumeSettings{Tenant: m.Disks[0].Tenant} // a tenant's repository shows only that tenant's backups
	if s.TaskRun != nil {
		x.Task, x.Attempt = s.TaskRun.ID(), uint64(s.TaskRun.Attempt())
	}
	first, err := s.Meta.Volume(ctx, volumeops.ByID(members[0].VolumeId))
	if err == nil {
		err = noteRestore(ctx, repo, x, first)
	}
	if err != nil && status.Of(err) != status.NotFound {
		return nil, Repositories(s.Session).outsideCause(err)
	}
	if m.Definition, err = protojson.Marshal(snap.Vm); err != nil {
		return nil, err
	}
	content, err := json.MarshalIndent(m, "", " ")
	if err != nil {
		return nil, err
	}
	return x, Repositories(s.Session).outsideCause(repo.PutDocument(ctx, x, content))
}
