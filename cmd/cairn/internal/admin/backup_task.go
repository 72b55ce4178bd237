// This file runs backups to a registered repository, and restores from one, as tasks.

package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// MaxBackupGroup is the most volumes in one backup task. Its result must fit into the task's row.
	MaxBackupGroup   = 128
	backupResultSize = 60 << 10
)

// backupArguments are the arguments of a task of the kind "backup".
type backupArguments struct {
	Volumes []uint64 `json:"volumes"`
	Full    bool     `json:"full,omitempty"`
}

// backupCursor is its cursor.
type backupCursor struct {
	ID     string `json:"id"`
	Copied int    `json:"copied"` // volumes whose backups are complete
}

// CreateIn backs volumes up to a registered repository, from snapshots that a task takes at the
// same instant. It never joins an earlier task, whose snapshots would lack the latest writes.
func (s BackupService) CreateIn(ctx context.Context, repository string, names []string, full bool) (made []Backup, err error) {
	if len(names) == 0 || len(names) > MaxBackupGroup {
		return nil, status.Errorf(status.Invalid, "a backup to a registered repository takes 1 to %d volumes", MaxBackupGroup)
	}
	row, err := s.Repositories().get(ctx, repository)
	if err != nil {
		return nil, err
	}
	args := backupArguments{Full: full}
	for _, name := range slices.Sorted(slices.Values(names)) {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return nil, err
		}
		if slices.Contains(args.Volumes, v.Id) {
			return nil, status.Errorf(status.Invalid, "a volume is specified twice")
		}
		if args.Volumes = append(args.Volumes, v.Id); v.WrappedBy != "" && !row.Encrypted {
			s.Say("warning: volume %s is encrypted, and repository %s is not", v.Name, row.Name)
		}
	}
	err = s.Repositories().Run(ctx, repository, TaskSpec{Kind: "backup", Arguments: args, Summary: fmt.Sprintf("back up %s to %s", units.Some(names), repository),
		Scope: &pb.TaskScope{ReadVolumes: args.Volumes, Locks: []string{fmt.Sprintf("backup %d to %s", args.Volumes[0], repository)}}}, &made)
	return made, err
}

func runBackup(ctx context.Context, run *TaskRun) (any, error) {
	var args backupArguments
	var at backupCursor
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	if err := run.Cursor(&at); err != nil {
		return nil, err
	}
	s := run.Backups()
	repo, err := run.Repositories().Open(ctx, run.Task().Scope.GetRepository())
	if err != nil {
		return nil, err
	}
	if run.Step() != "copy" {
		if err := s.snapshotForTask(ctx, repo, args.Volumes, &at); err != nil {
			return nil, err
		}
	}
	part := func(i int) SnapshotBackup {
		return SnapshotBackup{Volume: args.Volumes[i], Snapshot: backupSnapshot + at.ID, ID: at.ID, Full: args.Full}
	}
	for i := range s.inParts(len(args.Volumes), func(i int) int64 { return s.bytesToCopy(ctx, repo, part(i)) }) {
		if i < at.Copied {
			continue
		}
		x, err := s.CopySnapshot(ctx, repo, part(i))
		if err != nil {
			return nil, err
		}
		s.sayCopied(repo, x)
		at.Copied++
		if err := run.Commit(ctx, "copy", at); err != nil {
			return nil, err
		}
	}
	made, err := s.keepBases(ctx, repo, args.Volumes, at.ID)
	if raw, _ := json.Marshal(made); len(raw) > backupResultSize { // the worker reports an error in encoding it
		for i := range made {
			made[i].Settings = nil
		}
	}
	return made, err
}

// snapshotForTask takes the group snapshot of a backup task, unless an earlier attempt has. The
// backup's ID is committed first, so that the snapshot is found again.
func (s BackupService) snapshotForTask(ctx context.Context, repo *backup.Repo, volumes []uint64, at *backupCursor) error {
	var names []string
	var used []*backup.Index
	taken := false
	for _, id := range volumes {
		v, err := s.Meta.Volume(ctx, byID(id))
		if err != nil {
			return err
		}
		l, err := repo.List(ctx, v.Name)
		if err != nil {
			return s.outsideCause(err)
		}
		taken = taken || snapshotNamed(v, backupSnapshot+at.ID).GetOwner() == s.run.Owner()
		names, used = append(names, v.Name), slices.Concat(used, l.Complete, l.Running)
	}
	if !taken {
		at.ID = newBackupID(time.Now(), used)
		if err := s.run.Commit(ctx, "snapshot", at); err != nil {
			return err
		}
		_, err := s.Snapshots().CreateOwned(ctx, backupSnapshot+at.ID, names, s.run.Owner())
		if status.Of(err) == status.Exists { // another backup was started in the same millisecond
			return Postpone(err)
		}
		if err != nil {
			return err
		}
	}
	return s.run.Commit(ctx, "copy", at)
}

// keepBases reads back the volumes' backups with this ID, and makes their snapshots the next bases.
func (s BackupService) keepBases(ctx context.Context, repo *backup.Repo, volumes []uint64, id string) (made []Backup, err error) {
	for _, volume := range volumes {
		v, err := s.Meta.Volume(ctx, byID(volume))
		if err != nil {
			return nil, err
		}
		o, err := s.backupSourceOf(ctx, repo, v)
		if err != nil {
			return nil, s.outsideCause(err)
		}
		x := withID(o.Complete, id)
		if x == nil {
			return nil, status.Errorf(status.NotFound, "backup %s of volume %s was deleted from %s as soon as it was complete: run the backup again", id, v.Name, repo)
		}
		if err := s.replaceBases(ctx, repo, o, x); err != nil {
			return nil, err
		}
		made = append(made, ViewBackup(x, true))
	}
	return made, nil
}

// restoreArguments are the arguments of a task of the kind "restore".
type restoreArguments struct {
	RestoreBackup
	AsOf time.Time `json:"asOf,omitzero"`
}

// Restore creates a volume from a backup: in a task if the repository is registered, and otherwise
// in this process.
func (r RepoRef) Restore(ctx context.Context, req RestoreBackup) error {
	s := r.Session.Backups()
	if r.Repo != nil {
		if _, err := s.Tasks().Here(notRegistered); err != nil {
			return err
		}
		return s.Restore(ctx, r.Repo, req)
	}
	if err := req.check(); err != nil {
		return err
	}
	b, err := r.choose(ctx, req.Backup)
	if err != nil {
		return err
	}
	req.Backup = b.Name()
	was := valueOr(b.Settings, backup.VolumeSettings{})
	v, err := s.restoredVolume(ctx, req, was)
	if err != nil {
		return err
	}
	spec := TaskSpec{Kind: "restore", Arguments: restoreArguments{req, r.AsOf}, Summary: fmt.Sprintf("restore %s from %s to %s", req.Backup, r.Name, req.Name),
		Scope: &pb.TaskScope{Creates: true, Repository: r.Name}, Join: true,
		Check: func() error { return s.Volumes().checkCanFill(ctx, req.Name, req.Replicas) }}
	if v.WrappedBy != "" {
		spec.Scope.Keys = []string{v.WrappedBy}
	}
	t, err := s.Tasks().Start(ctx, spec)
	if err != nil {
		return req.explain(err, was, v)
	}
	return s.Tasks().Follow(ctx, t, nil)
}

// notRegistered is why an operation on a path or an address is not a task.
const notRegistered = "the repository is not registered"

func runRestore(ctx context.Context, run *TaskRun) (any, error) {
	var args restoreArguments
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	if err := run.Cursor(&args.From); err != nil {
		return nil, err
	}
	args.Save = func(at RestorePoint) error { return run.Commit(ctx, "copy", at) }
	repo, err := run.Repositories().OpenAsOf(ctx, run.Task().Scope.GetRepository(), args.AsOf)
	if err != nil {
		return nil, err
	}
	if run.Step() != "restored" {
		if err := run.Backups().Restore(ctx, repo, args.RestoreBackup); err != nil {
			return nil, err
		}
		if err := run.Commit(ctx, "restored", nil); err != nil {
			return nil, err
		}
	}
	if id, err := run.Backups().taskID(ctx); err == nil {
		_ = repo.Unpin(ctx, id) // otherwise a sweep removes the pin
	}
	return map[string]string{"volume": args.Name, "backup": args.Backup}, nil
}

// taskID returns the name of the session's task in repositories.
func (s BackupService) taskID(ctx context.Context) (backup.TaskID, error) {
	cluster, err := s.clusterUUID(ctx)
	return backup.TaskID{Cluster: cluster, ID: s.run.ID()}, err
}

// taskEnded reports whether a task that has left an entry in a repository will not continue. That is
// not known of another cluster's task.
func (s BackupService) taskEnded(ctx context.Context, id backup.TaskID) (bool, error) {
	cluster, err := s.clusterUUID(ctx)
	if err != nil || id.Cluster != cluster {
		return false, err
	}
	t, err := s.Tasks().Get(ctx, id.ID)
	if status.Of(err) == status.NotFound { // long ago, unless it is hidden from a tenant
		return s.run.task.Tenant == "", nil
	}
	return err == nil && state.TaskEnded(t), err
}
