// This file runs a backup command: it completes an interrupted backup, and backs up one or more
// volumes as a crash-consistent group.

package admin

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// CreateBackup describes a backup of one or more volumes.
type CreateBackup struct {
	Volumes []string
	// Location is where Open looks, as the user wrote it; it may be empty.
	Location string
	// Open opens or creates the repository. It is called only if all volumes exist.
	Open      func() (*backup.Repo, error)
	BeginOnly bool                // only take the snapshots; the next call copies the data
	Full      bool                // read the whole volume, not only the changes
	Rate      uint64              // limit of the copy in bytes per second; 0 for none
	BreakLock bool                // proceed even if another process holds the repository lock
	Done      func(*backup.Index) // called for each volume's backup
}

// Create backs volumes up from snapshots that are taken at the same instant. All the backups have
// one ID. They hold the data as of this call, or as of the call with BeginOnly that precedes it.
func (s BackupService) Create(ctx context.Context, r CreateBackup) error {
	if _, err := s.Tasks().Here(notRegistered); err != nil {
		return err
	}
	names := r.Volumes
	for _, name := range names {
		v, err := s.Meta.Volume(ctx, name)
		if err == nil && r.Location != "" {
			err = s.CheckNotUnmounted(r.Location, v)
		}
		if err != nil {
			return err
		}
	}
	repo, err := r.Open()
	if err != nil {
		return err
	}
	repo = repo.Limited(r.Rate)
	if slices.Sort(names); len(slices.Compact(slices.Clone(names))) != len(names) { // locking in sorted order prevents deadlocks
		return status.Errorf(status.Invalid, "a volume is specified twice")
	}
	return s.locked(ctx, repo, names, r.BreakLock, func(ctx context.Context) error { return s.createLocked(ctx, repo, r) })
}

// locked runs f while holding the repository locks of all the named volumes.
func (s BackupService) locked(ctx context.Context, repo *backup.Repo, names []string, force bool, f func(context.Context) error) error {
	if len(names) == 0 {
		return f(ctx)
	}
	return WithLock(ctx, repo, names[0], s.Who, s.Say, force, func(ctx context.Context) error {
		return s.locked(ctx, repo, names[1:], force, f)
	})
}

// createLocked first completes an interrupted backup, so that its work is not repeated. That backup
// lacks everything written since, so a new one follows it.
func (s BackupService) createLocked(ctx context.Context, repo *backup.Repo, r CreateBackup) error {
	of, err := s.backupSources(ctx, repo, r.Volumes)
	if err != nil {
		return err
	}
	if xs := resumable(of); len(xs) > 0 && !r.BeginOnly {
		if err := s.resume(ctx, repo, of, xs, r); err != nil || xs[0].Deferred {
			return err
		}
		if of, err = s.backupSources(ctx, repo, r.Volumes); err != nil {
			return err
		}
	}
	for _, o := range of {
		if err := s.discardIncomplete(ctx, repo, o); err != nil {
			return err
		}
	}
	xs, err := s.beginBackups(ctx, repo, of, r)
	if err != nil || r.BeginOnly {
		return err
	}
	for _, x := range xs {
		if err := s.finishBackup(ctx, repo, of, x, r.Done); err != nil {
			return err
		}
	}
	return nil
}

// resume completes the backups xs. If the user took their snapshot in advance, they are the result of
// the command, together with the parts of their group that were complete already.
func (s BackupService) resume(ctx context.Context, repo *backup.Repo, of []backupSource, xs []*backup.Index, r CreateBackup) error {
	done := r.Done
	if !xs[0].Deferred {
		done = func(x *backup.Index) { s.Say("%s is complete; a backup of the current data follows", x.Name()) }
	}
	for _, o := range of {
		if x := withID(o.Complete, xs[0].ID); x != nil {
			done(x)
			continue
		}
		x := withID(o.Running, xs[0].ID)
		if base := withID(o.Complete, x.Base); x.Base != "" && (r.Full || base == nil || intactSnapshotOf(o.v, base) == nil) {
			x.Base, x.Chunks, x.Done = "", nil, nil
		}
		s.Say("resuming backup %s, which holds the data as of %s (%s done)", x.Name(), x.Created().Format(time.RFC3339), units.Count(len(x.Done), "chunk"))
		if err := repo.Begin(ctx, x); err != nil {
			return err
		}
		if err := s.finishBackup(ctx, repo, of, x, done); err != nil {
			return err
		}
	}
	return nil
}

// resumable returns the incomplete parts of a backup that covers all the volumes, or nil.
func resumable(of []backupSource) []*backup.Index {
	for _, o := range of {
		for _, x := range o.Running {
			if xs := incompleteParts(of, x.ID); len(xs) > 0 {
				return xs
			}
		}
	}
	return nil
}

// incompleteParts returns the volumes' incomplete backups with this ID, or nil unless each volume's
// backup with this ID is complete or can be completed.
func incompleteParts(of []backupSource, id string) (xs []*backup.Index) {
	for _, o := range of {
		if withID(o.Complete, id) != nil {
			continue
		}
		x := withID(o.Running, id)
		if x == nil || intactSnapshotOf(o.v, x) == nil {
			return nil
		}
		xs = append(xs, x)
	}
	return xs
}

// withID returns the backup with an ID, or nil.
func withID(xs []*backup.Index, id string) *backup.Index {
	if i := slices.IndexFunc(xs, func(x *backup.Index) bool { return x.ID == id }); i >= 0 {
		return xs[i]
	}
	return nil
}

// discardIncomplete deletes a volume's incomplete backups and their snapshots. The next backup
// reuses the objects that they have written.
func (s BackupService) discardIncomplete(ctx context.Context, repo *backup.Repo, o backupSource) error {
	for _, x := range o.Running {
		if withID(o.Complete, x.ID) == nil && snapshotOf(o.v, x) != nil {
			s.Say("discarding the incomplete backup %s; a new snapshot replaces it", x.Name())
			if err := s.deleteBackupSnapshot(ctx, o.v.Name, x.Snapshot); err != nil {
				return err
			}
		}
		if err := repo.Drop(ctx, x); err != nil {
			return err
		}
	}
	return nil
}
