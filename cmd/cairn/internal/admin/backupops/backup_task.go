// This file runs backups to a registered repository, and restores from one, as tasks.

package backupops

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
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

// CreateIn backs volumes up to a registered repository, from snapshots that a task takes at the
// same instant. It never joins an earlier task, whose snapshots would lack the latest writes.
func (s BackupService) CreateIn(ctx context.Context, r CreateBackup) (made []Backup, err error) {
	repository, names := r.Location, r.Volumes
	if len(names) == 0 || len(names) > MaxBackupGroup {
		return nil, status.Errorf(status.Invalid, "a backup to a registered repository takes 1 to %d volumes", MaxBackupGroup)
	}
	row, err := Repositories(s.Session).get(ctx, repository)
	if err := cmp.Or(r.checkRate(), err); err != nil {
		return nil, err
	}
	args := backupArguments{Full: r.Full, Rate: r.Rate}
	for _, name := range slices.Sorted(slices.Values(names)) {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return nil, err
		}
		if slices.Contains(args.Volumes, v.Id) {
			return nil, status.Errorf(status.Invalid, "a volume is specified twice")
		}
		if err := r.CheckRegistered(row, v); err != nil {
			return nil, err
		}
		args.Volumes = append(args.Volumes, v.Id)
	}
	err = Repositories(s.Session).Run(ctx, repository, admin.TaskSpec{Kind: "backup", Arguments: args, Summary: fmt.Sprintf("back up %s to %s", units.Some(names), repository),
		Scope: &pb.TaskScope{ReadVolumes: args.Volumes, Locks: []string{fmt.Sprintf("backup %d to %s", args.Volumes[0], repository)}}}, &made)
	return made, s.awaitInstant(ctx, err)
}

// awaitInstant returns the error of an operation that has started a backup task. If that is a *Detached, it first
// waits for the task's snapshot, so that the caller's next writes are not in the backup. It does not wait
// for a task that has been postponed, which may be for days.
func (s BackupService) awaitInstant(ctx context.Context, err error) error {
	var d *admin.Detached
	if !errors.As(err, &d) {
		return err
	}
	taken := func(t *pb.Task) bool {
		return t.State == pb.TaskState_TASK_STATE_DONE || slices.Contains([]string{"copy", "bases"}, t.GetProgress().GetStep())
	}
	t, err := admin.Tasks(s.Session).WatchUntil(ctx, d.Task.Id, func(t *pb.Task) bool { return taken(t) || t.State == pb.TaskState_TASK_STATE_WAITING })
	switch {
	case err != nil:
		return &admin.Detached{Task: d.Task, Err: err}
	case admin.TaskEnded(t):
		err = admin.ResultOf(t, nil)
	case !taken(t):
		err = status.Errorf(status.Unavailable, "task %d has not taken its snapshot, so later writes may be in the backup: %s; it keeps trying, and `cairn task wait %[1]d` follows it", t.Id, t.Reason)
	}
	return &admin.Detached{Task: t, Err: err}
}

func runBackup(ctx context.Context, run *admin.TaskRun) (any, error) {
	g := groupBackup{BackupService: Backups(run.Session), steps: run}
	if err := cmp.Or(run.Arguments(&g.backupArguments), run.Cursor(&g.at)); err != nil {
		return nil, err
	}
	var err error
	if g.repo, err = Repositories(run.Session).Open(ctx, run.Task().Scope.GetRepository()); err != nil {
		return nil, err
	}
	if run.Step() != "copy" {
		if err := g.snapshot(ctx); err != nil {
			return nil, err
		}
	}
	made, err := g.copy(ctx, func(*backup.Index) {})
	if raw, _ := json.Marshal(made); len(raw) > backupResultSize { // the worker reports an error in encoding it
		for i := range made {
			made[i].Settings = nil
		}
	}
	return made, err
}

// restoreArguments are the arguments of a task of the kind "restore".
type restoreArguments struct {
	RestoreBackup
	AsOf time.Time `json:"asOf,omitzero"`
}

// Restore creates a volume from a backup: in a task if the repository is registered, and otherwise
// in this process.
func (r RepoRef) Restore(ctx context.Context, asked RestoreNewVolume) error {
	req, err := asked.arguments(asked.Backup, asked.Name, asked.Tenant)
	if err != nil {
		return err
	}
	if r.IfNotExists() {
		return r.ensureRestored(ctx, req, func() error { return r.Restore(ctx, asked) })
	}
	s := Backups(r.Session)
	if r.Repo != nil {
		if _, err := admin.Tasks(s.Session).Here(notRegistered); err != nil {
			return err
		}
		req.lost = new(losses)
		err := s.Restore(ctx, r.Repo, req)
		return cmp.Or(err, req.lost.report(s.Say, "volume "+req.Name))
	}
	if err := req.check(); err != nil {
		return err
	}
	b, err := r.choose(ctx, req.Backup)
	if err != nil {
		return err
	}
	req.Backup = b.Name()
	was := admin.ValueOr(b.Settings, backup.VolumeSettings{})
	v, err := s.restoredVolume(ctx, req, was)
	if err != nil {
		return err
	}
	spec := admin.TaskSpec{Kind: "restore", Arguments: restoreArguments{req, r.AsOf}, Summary: fmt.Sprintf("restore %s from %s to %s", req.Backup, r.Name, req.Name),
		Scope: &pb.TaskScope{Creates: true, Repository: r.Name}, Join: true,
		Check: func() error { return volumeops.Volumes(s.Session).CheckCanFill(ctx, req.Name, req.Replicas) }}
	if v.WrappedBy != "" {
		spec.Scope.Keys = []string{v.WrappedBy}
	}
	t, err := admin.Tasks(s.Session).Start(ctx, spec)
	if err != nil {
		return req.explain(err, was, v)
	}
	if err = s.followRestore(ctx, t, "volume "+req.Name); r.chooseAgain(ctx, asked.Backup, b.Name(), err) {
		return r.Restore(ctx, asked)
	}
	return err
}

// notRegistered is why an operation on a path or an address is not a task.
const notRegistered = "the repository is not registered"

func runRestore(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args restoreArguments
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	if err := run.Cursor(&args.From); err != nil {
		return nil, err
	}
	args.saveIn(ctx, run)
	repo, err := Repositories(run.Session).OpenAsOf(ctx, run.Task().Scope.GetRepository(), args.AsOf)
	if err != nil {
		return nil, err
	}
	if run.Step() != "restored" {
		if err := Backups(run.Session).Restore(ctx, repo, args.RestoreBackup); err != nil {
			return nil, err
		}
		if err := run.Commit(ctx, "restored", RestorePoint{Lost: args.lost.bounded(lostInCursor)}); err != nil {
			return nil, err
		}
	}
	if id, err := Backups(run.Session).taskID(ctx); err == nil {
		_ = repo.Unpin(ctx, id) // otherwise a sweep removes the pin
	}
	return restored{Volume: args.Name, Backup: args.Backup, Lost: args.lost.bounded(lostInResult)}, nil
}

// taskID returns the name of the session's task in repositories.
func (s BackupService) taskID(ctx context.Context) (backup.TaskID, error) {
	cluster, err := s.clusterUUID(ctx)
	return backup.TaskID{Cluster: cluster, ID: s.TaskRun.ID()}, err
}

// taskEnded reports whether a task that has left an entry in a repository will not continue. That is
// not known of another cluster's task.
func (s BackupService) taskEnded(ctx context.Context, id backup.TaskID) (bool, error) {
	cluster, err := s.clusterUUID(ctx)
	if err != nil || id.Cluster != cluster {
		return false, err
	}
	t, err := admin.Tasks(s.Session).Get(ctx, id.ID)
	if status.Of(err) == status.NotFound { // long ago, unless it is hidden from a tenant
		return s.TaskRun.Task().Tenant == "", nil
	}
	return err == nil && state.TaskEnded(t), err
}
