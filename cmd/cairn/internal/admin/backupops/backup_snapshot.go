// This file backs up one snapshot.

package backupops

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SnapshotBackup describes the backup of a snapshot that has already been taken.
type SnapshotBackup struct {
	Volume   uint64
	Snapshot string
	// ID names the backup. It can be a base if Snapshot is ID, or "backup-" and ID.
	ID      string
	Full    bool // read the whole volume, not only the changes
	Rewrite bool // do not trust the objects that the repository has; implies Full

	VM string // the VM whose backup this is a part of

	// A policy's backups record these.
	Policy   string
	Sequence uint64
	Tiers    []string

	successor string // of a final backup
	begun     bool   // this command has written its entry
}

// CopySnapshot backs up a snapshot, incrementally from the newest backup in the repository whose
// snapshot is intact. If it is repeated, it resumes, or returns the complete backup. It deletes
// no snapshot.
func (s BackupService) CopySnapshot(ctx context.Context, repo *backup.Repo, r SnapshotBackup) (x *backup.Index, err error) {
	if s.TaskRun != nil { // attempts fence each other, and a dead host must not leave a lock behind
		x, err = s.copyFromAnyBase(ctx, repo, r)
		return x, Repositories(s.Session).outsideCause(err)
	}
	v, err := s.Meta.Volume(ctx, volumeops.ByID(r.Volume))
	if err != nil {
		return nil, err
	}
	err = WithLock(ctx, repo, v.Name, s.Who, s.Say, false, func(ctx context.Context) (err error) {
		x, err = s.copyFromAnyBase(ctx, repo, r)
		return err
	})
	return x, err
}

// baseTries limits how often a backup starts over because of its base.
const baseTries = 3

// copyFromAnyBase starts over if the base's snapshot is deleted. A command must hold the volume's lock.
func (s BackupService) copyFromAnyBase(ctx context.Context, repo *backup.Repo, r SnapshotBackup) (*backup.Index, error) {
	for try := 1; ; try++ {
		v, err := s.Meta.Volume(ctx, volumeops.ByID(r.Volume))
		if err != nil {
			return nil, err
		}
		o, err := s.backupSourceOf(ctx, repo, v, r.ID)
		if err != nil {
			return nil, err
		}
		x, complete, err := s.indexFor(o, r)
		if err != nil || complete {
			return x, err
		}
		if !r.begun || x != withID(o.Running, r.ID) {
			err = repo.Begin(ctx, x)
		}
		if err == nil {
			err = noteRestore(ctx, repo, x, v)
		}
		if err == nil && x.Base == "" && !x.Rewrite {
			x.Similar, err = s.similarBackup(ctx, repo, o, x)
		}
		if err == nil {
			err = s.copyChanges(ctx, repo, o, x)
		}
		switch kind := status.Of(err); {
		case err == nil && x.Damage != "":
			return nil, status.Errorf(status.Corrupt, "backup %s cannot be restored: %s; run the backup again", x.Name(), x.Damage)
		case err == nil:
			return x, nil
		case x.Base == "" || try == baseTries || kind != status.NotFound && kind != status.Conflict:
			return nil, err
		}
	}
}

// indexFor returns the index with which to begin or resume r, or the backup if it is complete. A
// task's attempt begins even a complete backup again, because an earlier one may still replace it.
func (s BackupService) indexFor(o backupSource, r SnapshotBackup) (x *backup.Index, complete bool, err error) {
	l, done := volumeops.SnapshotNamed(o.v, r.Snapshot), withID(o.Complete, r.ID)
	was := cmp.Or(done, withID(o.Running, r.ID))
	switch {
	case was != nil && (was.VolumeID != o.v.Id || cmp.Or(was.ClusterUUID, o.cluster) != o.cluster || l != nil && volumeops.SnapshotOf(o.v, was) != l):
		return nil, false, status.Errorf(status.Exists, "the repository already has a backup %s of other data: run the backup again", was.Name())
	case done != nil && (l == nil || s.TaskRun == nil || state.LossAffects(o.v, l)):
		return done, true, nil
	case l == nil:
		return nil, false, errSnapshotGone(o.v, r.Snapshot)
	case state.LossAffects(o.v, l):
		return nil, false, volumeops.ErrSnapshotChanged(o.v, r.Snapshot)
	}
	rewrite := r.Rewrite || r.Full || was != nil && was.Rewrite
	x = o.newIndex(r.ID, l, rewrite)
	x.Rewrite, x.Policy, x.Sequence, x.Tiers, x.VM = rewrite, r.Policy, r.Sequence, r.Tiers, r.VM
	if r.VM == "" {
		x.Lineage = lineageOf(o.cluster, policy.OfVolume(o.v), o.v.Lineage, r.successor)
	}
	if was != nil { // its progress is kept only with the same name and base
		x.Volume, x.Deferred, x.Lineage, x.Order = was.Volume, was.Deferred, cmp.Or(was.Lineage, x.Lineage), cmp.Or(was.Order, x.Order)
		if base := withID(o.Complete, was.Base); was.Base == "" || x.Base != "" && base != nil && base.Damage == "" && volumeops.IntactSnapshotOf(o.v, base) != nil {
			x.Base = was.Base
		}
	}
	if s.TaskRun != nil {
		x.Task, x.Attempt = s.TaskRun.ID(), uint64(s.TaskRun.Attempt())
	} else if was != nil && was.Task == 0 && x.Base == was.Base && x.Rewrite == was.Rewrite && volumeops.IntactSnapshotOf(o.v, was) != nil {
		x = was // this command may have begun it
	}
	return x, false, nil
}

func errSnapshotGone(v *pb.Volume, snapshot string) error {
	return status.Errorf(status.NotFound, "snapshot %s of volume %s was deleted before it could be backed up", snapshot, v.Name)
}

// newIndex returns the index of a new backup of the snapshot l. Unless full is set, its base is the
// newest earlier backup whose snapshot is intact. After a damaged backup there is none: not all of its
// damage may be known.
func (o backupSource) newIndex(id string, l *pb.Layer, full bool) *backup.Index {
	x := &backup.Index{Volume: o.v.Name, VolumeID: o.v.Id, ID: id, Snapshot: l.Name, CutUnixNs: l.CreatedUnixNs, SizeBytes: l.SizeBytes,
		ClusterUUID: o.cluster, Settings: settingsOf(o.v), Restores: state.Restores(o.v)}
	for _, older := range o.Complete {
		if base := volumeops.IntactSnapshotOf(o.v, older); older.Damage != "" {
			x.Base = ""
		} else if !full && base != nil && base.Id < l.Id {
			x.Base = older.ID
		}
	}
	o.order(x, l)
	return x
}

// bytesToCopy estimates how much CopySnapshot reads. After an error, which CopySnapshot will meet
// too, it returns 0.
func (s BackupService) bytesToCopy(ctx context.Context, repo *backup.Repo, r SnapshotBackup) int64 {
	v, err := s.Meta.Volume(ctx, volumeops.ByID(r.Volume))
	if err != nil {
		return 0
	}
	o, err := s.backupSourceOf(ctx, repo, v, r.ID)
	if err != nil {
		return 0
	}
	x, complete, err := s.indexFor(o, r)
	if err != nil || complete {
		return 0
	}
	dirty, err := s.changes(ctx, o, x, withID(o.Complete, x.Base))
	if err != nil {
		return 0
	}
	return dirty.Bytes()
}

// changes returns the pieces that the backup x of o must read. base may be nil.
func (s BackupService) changes(ctx context.Context, o backupSource, x, base *backup.Index) (backup.Dirty, error) {
	req := &pb.DiffRequest{Volume: o.v.Name, To: x.Snapshot}
	if base != nil {
		req.From = base.Snapshot
	}
	dirty := backup.Dirty{}
	err := volumeops.Volumes(s.Session).Diff(ctx, req, func(r *pb.Range) error {
		if base != nil || !r.Zero {
			dirty.Add(r.Offset, r.Length)
		}
		return nil
	})
	return dirty, err
}

// copyChanges completes the backup x of o, which has been begun.
func (s BackupService) copyChanges(ctx context.Context, repo *backup.Repo, o backupSource, x *backup.Index) error {
	base := withID(o.Complete, x.Base)
	dirty, err := s.changes(ctx, o, x, base)
	if err != nil {
		return err
	}
	bar := s.Progress("backing up "+x.Name(), dirty.Bytes())
	err = volumeops.Volumes(s.Session).WithDevice(ctx, ids.SnapshotName(o.v.Name, x.Snapshot), func(dev volumeops.Reader) error {
		return repo.Create(ctx, x, base, dirty, volumeops.WatchedSnapshot{Reader: dev, Session: s.Session, Index: x}, s.stepOf(bar))
	})
	bar.Finish(err)
	return err
}

// stepOf returns a function that shows progress. Work without bytes, such as extending locks, keeps a task alive too.
func (s BackupService) stepOf(bar admin.Progress) func(int64) {
	return func(n int64) {
		if n == 0 && s.TaskRun != nil {
			s.TaskRun.Heartbeat()
		}
		bar.Add(n)
	}
}
