// This file backs up one snapshot, and maintains the snapshots that are the bases of incremental
// backups.

package admin

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NewBackupID returns the ID of a backup that is made at now.
func NewBackupID(now time.Time) string { return newBackupID(now, nil) }

// SnapshotBackup describes the backup of a snapshot that has already been taken.
type SnapshotBackup struct {
	Volume   uint64
	Snapshot string
	// ID names the backup. A renamed volume stays incremental if Snapshot is ID, or "backup-" and ID.
	ID      string
	Full    bool // read the whole volume, not only the changes
	Rewrite bool // do not trust the objects that the repository has; implies Full

	VM string // the VM whose backup this is a part of

	// A policy's backups record these.
	Policy   string
	Sequence uint64
	Tiers    []string
}

// CopySnapshot backs up a snapshot, incrementally from the newest backup in the repository whose
// snapshot is intact. If it is repeated, it resumes, or returns the complete backup. It deletes
// no snapshot.
func (s BackupService) CopySnapshot(ctx context.Context, repo *backup.Repo, r SnapshotBackup) (x *backup.Index, err error) {
	if s.run != nil { // attempts fence each other, and a dead host must not leave a lock behind
		x, err = s.copyFromAnyBase(ctx, repo, r)
		return x, s.outsideCause(err)
	}
	v, err := s.Meta.Volume(ctx, byID(r.Volume))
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

// copyFromAnyBase starts over if the base turns out to be damaged, or its snapshot is deleted.
func (s BackupService) copyFromAnyBase(ctx context.Context, repo *backup.Repo, r SnapshotBackup) (*backup.Index, error) {
	for try := 1; ; try++ {
		v, err := s.Meta.Volume(ctx, byID(r.Volume))
		if err != nil {
			return nil, err
		}
		o, err := s.backupSourceOf(ctx, repo, v)
		if err != nil {
			return nil, err
		}
		x, complete, err := s.indexFor(o, r)
		if err != nil || complete {
			return x, err
		}
		if err = repo.Begin(ctx, x); err == nil {
			err = s.copyChanges(ctx, repo, o, x)
		}
		switch kind := status.Of(err); {
		case err == nil:
			return x, nil
		case x.Base == "" || try == baseTries || kind != status.NotFound && kind != status.Conflict && kind != status.Corrupt:
			return nil, err
		case kind == status.Corrupt:
			s.Say("warning: the base of backup %s is damaged, so all data is written again; run `cairn backup verify`", x.Name())
			r.Rewrite = true
		}
	}
}

// indexFor returns the index with which to begin or resume r, or the backup if it is complete. A
// task's attempt begins even a complete backup again, because an earlier one may still replace it.
func (s BackupService) indexFor(o backupSource, r SnapshotBackup) (x *backup.Index, complete bool, err error) {
	l, done := snapshotNamed(o.v, r.Snapshot), withID(o.Complete, r.ID)
	was := cmp.Or(done, withID(o.Running, r.ID))
	switch {
	case was != nil && (was.VolumeID != o.v.Id || was.ClusterUUID != o.cluster || l != nil && snapshotOf(o.v, was) != l):
		return nil, false, status.Errorf(status.Exists, "the repository already has a backup %s of other data: run the backup again", was.Name())
	case done != nil && (l == nil || s.run == nil || state.LossAffects(o.v, l)):
		return done, true, nil
	case l == nil:
		return nil, false, errSnapshotGone(o.v, r.Snapshot)
	case state.LossAffects(o.v, l):
		return nil, false, errSnapshotChanged(o.v, r.Snapshot)
	}
	rewrite := r.Rewrite || was != nil && was.Rewrite
	x = o.newIndex(r.ID, l, r.Full || rewrite)
	x.Rewrite, x.Policy, x.Sequence, x.Tiers, x.VM = rewrite, r.Policy, r.Sequence, r.Tiers, r.VM
	if was != nil { // its progress is kept only with the same name and base
		x.Volume = was.Volume
		if base := withID(o.Complete, was.Base); was.Base == "" || x.Base != "" && base != nil && intactSnapshotOf(o.v, base) != nil {
			x.Base = was.Base
		}
	}
	if s.run != nil {
		x.Task, x.Attempt = s.run.ID(), uint64(s.run.Attempt())
	}
	return x, false, nil
}

func errSnapshotGone(v *pb.Volume, snapshot string) error {
	return status.Errorf(status.NotFound, "snapshot %s of volume %s was deleted before it could be backed up", snapshot, v.Name)
}

// snapshotNamed returns the layer of v that is the named snapshot, or nil.
func snapshotNamed(v *pb.Volume, name string) *pb.Layer {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == name {
			return l
		}
	}
	return nil
}

// newIndex returns the index of a new backup of the snapshot l. Unless full is set, its base is the
// newest earlier backup whose snapshot is intact.
func (o backupSource) newIndex(id string, l *pb.Layer, full bool) *backup.Index {
	x := &backup.Index{Volume: o.v.Name, VolumeID: o.v.Id, ID: id, Snapshot: l.Name, CutUnixNs: l.CreatedUnixNs, SizeBytes: l.SizeBytes,
		ClusterUUID: o.cluster, Settings: settingsOf(o.v), Restores: state.Restores(o.v)}
	for _, older := range o.Complete {
		if base := intactSnapshotOf(o.v, older); !full && base != nil && base.Id < l.Id {
			x.Base = older.ID
		}
	}
	return x
}

// bytesToCopy estimates how much CopySnapshot reads. After an error, which CopySnapshot will meet
// too, it returns 0.
func (s BackupService) bytesToCopy(ctx context.Context, repo *backup.Repo, r SnapshotBackup) int64 {
	v, err := s.Meta.Volume(ctx, byID(r.Volume))
	if err != nil {
		return 0
	}
	o, err := s.backupSourceOf(ctx, repo, v)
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
	err := s.Volumes().Diff(ctx, req, func(r *pb.Range) error {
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
	err = s.Volumes().withDevice(ctx, ids.SnapshotName(o.v.Name, x.Snapshot), func(dev Reader) error {
		return repo.Create(ctx, x, base, dirty, watchedSnapshot{dev, s.Session, x}, func(n int64) {
			if n == 0 && repo.Immutable() && s.run != nil {
				s.run.heartbeat() // extending locks is progress too
			}
			bar.Add(n)
		})
	})
	bar.Finish(err)
	return err
}

// BaseOwner returns the owner of the snapshots that are the bases of backups in a repository. It
// names the repository's location, and its id if it has one.
func BaseOwner(repo *backup.Repo) string {
	if id := repo.Identity().ID; id != "" {
		return fmt.Sprintf("%s.%.16s", locationOwner(repo.String()), id)
	}
	return locationOwner(repo.String())
}

// locationOwner returns the beginning of BaseOwner for any repository at a location.
func locationOwner(location string) string {
	if !strings.HasPrefix(location, "s3://") {
		if abs, err := filepath.Abs(location); err == nil { // without a working directory, the path stays relative
			location = abs
		}
	}
	return fmt.Sprintf("%s:%.6x", state.OwnerBackup, sha256.Sum256([]byte(location)))
}

// KeepAsBase makes the snapshot of the complete backup x the base of the volume's next backup to
// the repository, and deletes the bases that it replaces. It is idempotent.
func (s BackupService) KeepAsBase(ctx context.Context, repo *backup.Repo, x *backup.Index) error {
	v, err := s.Meta.Volume(ctx, byID(x.VolumeID))
	if err != nil {
		return err
	}
	o, err := s.backupSourceOf(ctx, repo, v)
	if err != nil {
		return s.outsideCause(err)
	}
	return s.replaceBases(ctx, repo, o, x)
}

// replaceBases is KeepAsBase for a caller that has listed the volume's backups.
func (s BackupService) replaceBases(ctx context.Context, repo *backup.Repo, o backupSource, x *backup.Index) error {
	v, err := s.Meta.Volume(ctx, byID(o.v.Id))
	if err != nil {
		return err
	}
	own, owner := snapshotOf(v, x), BaseOwner(repo)
	if own == nil { // a later backup has replaced it
		return nil
	}
	if own.Owner != owner && o.cluster != "" { // a cluster without an id has no owners yet
		if err := s.Snapshots().SetOwner(ctx, byID(v.Id), own.Name, owner); err != nil {
			return err
		}
	}
	o.v = v
	for _, l := range v.Layers {
		if l.Id < own.Id && isBase(l) && o.obsolete(l, owner, x) {
			if err := s.deleteBackupSnapshot(ctx, v.Name, l.Name); err != nil {
				return fmt.Errorf("the backup is complete, but the snapshot of an older backup could not be deleted: %w", err)
			}
		}
	}
	return nil
}

// isBase reports whether a layer is a snapshot that exists only for backups by hand.
func isBase(l *pb.Layer) bool {
	return l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && state.OwnerKind(state.OwnerOf(l)) == state.OwnerBackup
}

// obsolete reports whether the base l has lost its purpose, now that the later backup x is in the
// repository whose bases have the given owner.
func (o backupSource) obsolete(l *pb.Layer, owner string, x *backup.Index) bool {
	of := func(x *backup.Index) bool { return snapshotOf(o.v, x) == l }
	switch {
	case slices.ContainsFunc(o.Complete, of):
		return true
	case slices.ContainsFunc(o.Running, of), slices.ContainsFunc(o.others, of):
		return false
	case slices.ContainsFunc(o.Damaged, func(d backup.Damaged) bool { return l.Name == backupSnapshot+d.ID }):
		return true
	case l.Owner != owner:
		return false
	}
	// Its backup was removed or never begun. But disks that take turns at one mount point share an
	// owner if their repositories have no ids, so then it gets one more turn.
	base := withID(o.Complete, x.Base)
	return strings.Contains(owner, ".") || base != nil && l.CreatedUnixNs < base.CutUnixNs
}

// deleteBackupSnapshot deletes a snapshot, unless it has a clone or a hold.
func (s BackupService) deleteBackupSnapshot(ctx context.Context, volume, name string) error {
	switch err := s.Snapshots().MarkDeleted(ctx, volume, name); status.Of(err) {
	case status.Held:
		s.Say("keeping snapshot %s@%s: %v", volume, name, err)
	case status.NotFound: // a concurrent backup has deleted it
	default:
		return err
	}
	return nil
}
