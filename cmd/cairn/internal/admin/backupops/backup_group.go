// This file runs a backup command: it completes an interrupted backup, and backs up one or more
// volumes as a crash-consistent group.

package backupops

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CreateBackup describes a backup of one or more volumes.
type CreateBackup struct {
	request.Acts

	Volumes []string `json:"volumes" doc:"volumes, which are snapshotted at the same instant"`
	// Location is, for Create, where Open looks, as the user wrote it; it may be empty.
	Location string `json:"-" path:"name" doc:"name of the repository"`
	BackupOptions

	// The rest is only for a repository that is not registered.
	NewRepositoryOption
	BeginOnly  bool                `json:"-" flag:"begin" doc:"only take the snapshot, for programs that freeze the guest's file systems meanwhile"`
	FinishOnly bool                `json:"-" flag:"finish" doc:"only copy the snapshot that --begin has taken"`
	BreakLock  bool                `json:"-"` // proceed even if another process holds the repository lock
	Open       volumeops.OpenFunc  `json:"-"` // called only if all volumes exist
	Done       func(*backup.Index) `json:"-"` // called for each volume's backup
}

// Create backs volumes up from snapshots that are taken at the same instant. All the backups have
// one ID. They hold the data as of this call, or with FinishOnly as of the call with BeginOnly that precedes it.
func (s BackupService) Create(ctx context.Context, r CreateBackup) error {
	steps, err := admin.Tasks(s.Session).Here(notRegistered)
	if err := cmp.Or(r.checkRate(), err); err != nil {
		return err
	}
	names := r.Volumes
	var volumes []*pb.Volume
	for _, name := range names {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return err
		}
		volumes = append(volumes, v)
	}
	repo, err := s.OpenForBackup(ctx, r.Location, r.Open, r.DecryptOption, r.NewRepositoryOption, volumes)
	if err != nil {
		return err
	}
	if err := repo.CheckTakesBackups(); err != nil { // before an interrupted backup is discarded
		return err
	}
	g := &groupBackup{BackupService: s, Full: r.Full, Rate: r.Rate, steps: steps, repo: repo}
	if slices.Sort(names); len(slices.Compact(slices.Clone(names))) != len(names) { // locking in sorted order prevents deadlocks
		return status.Errorf(status.Invalid, "a volume is specified twice")
	}
	return s.locked(ctx, repo, names, r.BreakLock, func(ctx context.Context) error { return g.runHere(ctx, r) })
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

// runHere first completes an interrupted backup, so that its work is not repeated. That backup lacks
// everything written since, so a new one follows it. So it does after a backup that was only begun,
// whose program may have died long ago.
func (g *groupBackup) runHere(ctx context.Context, r CreateBackup) error {
	of, err := g.backupSources(ctx, g.repo, r.Volumes)
	if err != nil {
		return err
	}
	for _, o := range of {
		g.Volumes = append(g.Volumes, o.v.Id)
	}
	if !g.repo.Encrypted() && !r.BeginOnly && slices.ContainsFunc(of, func(o backupSource) bool { return len(o.Complete) == 0 }) {
		defer func() {
			if g.at.Copied > 0 {
				g.Say("anyone who can read %s can read the volume's data: encrypt the repository with `cairn repo encrypt %s`", g.repo, ids.ShellWord(g.repo.String()))
			}
		}()
	}
	xs := resumable(of)
	if r.FinishOnly && (len(xs) == 0 || !xs[0].Deferred) {
		return status.Errorf(status.NotFound, "%s has no begun backup of %s, or its snapshot is gone: run the command with --begin first", g.repo, units.Some(r.Volumes))
	}
	if len(xs) > 0 && !r.BeginOnly {
		for _, x := range xs {
			g.Say("resuming backup %s, which holds the data as of %s (%s done)", x.Name(), x.Created().Format(time.RFC3339), units.Count(len(x.Done), "chunk"))
		}
		if g.at.ID = xs[0].ID; xs[0].Deferred { // a failure keeps that snapshot
			if _, err := g.copy(ctx, r.Done); err != nil || r.FinishOnly {
				return err
			}
			g.Say("the begun backup is complete; a backup of the current data follows, which --finish would omit")
		} else if _, err := g.copy(ctx, func(x *backup.Index) { g.Say("%s is complete; a backup of the current data follows", x.Name()) }); err != nil {
			return g.abandon(ctx, of, err)
		}
		if of, err = g.backupSources(ctx, g.repo, r.Volumes); err != nil {
			return err
		}
	}
	return g.runNew(ctx, of, r)
}

func (g *groupBackup) runNew(ctx context.Context, of []backupSource, r CreateBackup) error {
	for _, o := range of {
		if err := g.discardIncomplete(ctx, g.repo, o); err != nil {
			return err
		}
	}
	g.at = backupCursor{}
	if err := g.snapshot(ctx); err != nil {
		return err
	}
	err := g.begin(ctx, of, r.BeginOnly)
	if err == nil && !r.BeginOnly {
		_, err = g.copy(ctx, r.Done)
	}
	return g.abandon(ctx, of, err)
}

// begin writes the entries of all volumes, by which the next command finds the snapshots.
func (g *groupBackup) begin(ctx context.Context, of []backupSource, deferred bool) (err error) {
	for i, o := range of {
		if o.v, err = g.Meta.Volume(ctx, volumeops.ByID(o.v.Id)); err != nil {
			return err
		}
		x, _, err := g.indexFor(o, g.part(i))
		if err != nil {
			return err
		}
		x.Deferred = deferred
		if err := g.repo.Begin(ctx, x); err != nil {
			return err
		}
	}
	g.begun = true
	return nil
}

// abandon deletes the snapshots of the backups that cause has left incomplete, and returns cause, which
// may be nil. An interrupted backup is kept, to be resumed.
func (g *groupBackup) abandon(ctx context.Context, of []backupSource, cause error) error {
	if cause == nil || ctx.Err() != nil {
		return cause
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	id := g.at.ID
	of = slices.DeleteFunc(slices.Clone(of[g.at.Copied:]), func(o backupSource) bool { return withID(o.Complete, id) != nil })
	for _, o := range of {
		if err := g.deleteBackupSnapshot(ctx, o.v.Name, backupSnapshot+id); err != nil {
			g.Say("warning: snapshot %s stays until the next backup: %v", ids.SnapshotName(o.v.Name, backupSnapshot+id), err)
			return cause
		}
	}
	for _, o := range of {
		dropFailed(ctx, g.repo, o.v.Name, id, cause)
	}
	_, _ = g.keepBases(ctx, g.repo, g.Volumes[:g.at.Copied], id) // or else the next backup deletes the older bases
	return cause
}

// dropFailed drops a backup that has failed with cause, unless the next one needs it and the repository has
// room. The repository may be what failed; the next backup drops it then.
func dropFailed(ctx context.Context, repo *backup.Repo, volume, id string, cause error) {
	running, err := repo.Running(ctx, volume)
	if x := withID(running, id); err == nil && x != nil && (!holdsPacks(x) || backup.Outside(cause) == backup.Full) {
		_ = repo.Drop(ctx, x)
	}
}

// holdsPacks reports whether an incomplete backup has written data that the next one finds only through
// its entry. Then it stays until dropSuperseded.
func holdsPacks(x *backup.Index) bool { return x.Version > backup.Version && x.Stored > 0 }

// dropSuperseded drops the entries of failed backups, whose data the complete backup x has reused.
func (o *backupSource) dropSuperseded(ctx context.Context, repo *backup.Repo, x *backup.Index) (err error) {
	o.Running = slices.DeleteFunc(o.Running, func(e *backup.Index) bool {
		kept := holdsPacks(e) && e.VolumeID == x.VolumeID && e.ClusterUUID == x.ClusterUUID && e.CutUnixNs < x.CutUnixNs &&
			(volumeops.SnapshotOf(o.v, e) == nil || x.Task == 0 && e.Task == 0 && x.VM != "" && e.VM == x.VM)
		if kept && err == nil {
			err = repo.Drop(ctx, e)
		}
		return kept
	})
	return err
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
		if x == nil || volumeops.IntactSnapshotOf(o.v, x) == nil {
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
// reuses the data that they have written.
func (s BackupService) discardIncomplete(ctx context.Context, repo *backup.Repo, o backupSource) error {
	for _, x := range o.Running {
		if withID(o.Complete, x.ID) == nil && volumeops.SnapshotOf(o.v, x) != nil {
			s.Say("discarding the incomplete backup %s; a new snapshot replaces it", x.Name())
			if err := s.deleteBackupSnapshot(ctx, o.v.Name, x.Snapshot); err != nil {
				return err
			}
		}
		if holdsPacks(x) && x.VolumeID == o.v.Id && x.ClusterUUID == o.cluster {
			continue
		}
		if err := repo.Drop(ctx, x); err != nil {
			return err
		}
	}
	return nil
}
