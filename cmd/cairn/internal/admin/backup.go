// This file finds a volume's backups, and takes the snapshots for those that a command makes in its
// own process.

package admin

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// WithLock runs f while holding the repository's lock for a volume, or for all volumes if volume is
// empty.
func WithLock(ctx context.Context, repo *backup.Repo, volume, who string, say func(string, ...any), force bool, f func(context.Context) error) error {
	locked, l, err := repo.Lock(ctx, volume, who, force)
	if err != nil {
		return err
	}
	for _, b := range l.Broken {
		say("removed the lock held by %s", b)
	}
	if err = f(locked); err != nil && locked.Err() != nil && ctx.Err() == nil {
		err = context.Cause(locked)
	}
	return errors.Join(err, l.Unlock())
}

// finishBackup completes backup x of one of the volumes, and passes it to made. The volumes are
// backed up in order, so a failure also abandons the backups of those that follow.
func (s BackupService) finishBackup(ctx context.Context, repo *backup.Repo, of []backupSource, x *backup.Index, made func(*backup.Index)) error {
	i := slices.IndexFunc(of, func(o backupSource) bool { return o.v.Name == x.Volume })
	o := of[i]
	if err := s.copyChanges(ctx, repo, o, x); err != nil && x.Deferred { // the user has chosen that snapshot
		return err
	} else if err != nil {
		return s.abandon(ctx, repo, of[i:], x.ID, err)
	}
	made(x)
	s.sayCopied(repo, x)
	if len(o.Complete) == 0 && !repo.Encrypted() {
		s.Say("anyone who can read %s can read the volume's data: encrypt the repository with `cairn repo encrypt %s`", repo, ids.ShellWord(repo.String()))
	}
	return s.replaceBases(ctx, repo, o, x)
}

// abandon deletes the snapshots of a backup that has failed with cause, and returns cause. The next
// backup reuses the objects that were written. An interrupted backup is kept, to be resumed.
func (s BackupService) abandon(ctx context.Context, repo *backup.Repo, of []backupSource, id string, cause error) error {
	if ctx.Err() != nil {
		return cause
	}
	ctx, cancel := uninterruptible(ctx)
	defer cancel()
	of = slices.DeleteFunc(slices.Clone(of), func(o backupSource) bool { return withID(o.Complete, id) != nil })
	for _, o := range of {
		if err := s.deleteBackupSnapshot(ctx, o.v.Name, backupSnapshot+id); err != nil {
			s.Say("warning: snapshot %s stays until the next backup: %v", ids.SnapshotName(o.v.Name, backupSnapshot+id), err)
			return cause
		}
	}
	for _, o := range of {
		_ = repo.Drop(ctx, &backup.Index{Volume: o.v.Name, ID: id}) // the repository may be what failed; the next backup drops it then
	}
	return cause
}

func (s BackupService) sayCopied(repo *backup.Repo, x *backup.Index) {
	how := "encrypted"
	if !repo.Encrypted() {
		how = "not encrypted"
	}
	s.Say("%s read, %s written, %s", ids.FormatSize(x.Read), ids.FormatSize(x.Written), how)
}

// snapshotOf returns the layer of v that is a backup's snapshot, or nil.
func snapshotOf(v *pb.Volume, x *backup.Index) *pb.Layer {
	for _, l := range v.Layers {
		if v.Id == x.VolumeID && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == x.Snapshot && l.CreatedUnixNs == x.CutUnixNs {
			return l
		}
	}
	return nil
}

// backupSnapshot is the name prefix of a backup's snapshot. The backup's ID follows it.
const backupSnapshot = "backup-"

// backupSource is a volume to back up, with its backups from oldest to newest.
type backupSource struct {
	v       *pb.Volume
	cluster string // the id of the volume's cluster; "" before state version 7
	backup.Listing
	others []*backup.Index // incomplete backups that backupSources has taken out of Running
}

// backupSources looks up volumes and their backups. The caller must hold the volumes' locks.
func (s BackupService) backupSources(ctx context.Context, repo *backup.Repo, names []string) (of []backupSource, err error) {
	for _, name := range names {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return nil, err
		}
		o, err := s.backupSourceOf(ctx, repo, v)
		if err != nil {
			return nil, err
		}
		running := o.Running
		o.Running = nil
		for _, x := range running {
			if l := snapshotOf(v, x); x.Task != 0 || l != nil && !isBase(l) { // not a command's to resume or discard
				o.others = append(o.others, x)
				continue
			}
			if o.Running = append(o.Running, x); x.Volume == v.Name {
				continue
			}
			// No other process may work on it under the volume's old name.
			if err := WithLock(ctx, repo, x.Volume, s.Who, s.Say, false, func(ctx context.Context) error { return repo.Adopt(ctx, x, v.Name) }); err != nil {
				return nil, err
			}
		}
		of = append(of, o)
	}
	return of, nil
}

// backupSourceOf lists the backups of a volume.
func (s BackupService) backupSourceOf(ctx context.Context, repo *backup.Repo, v *pb.Volume) (o backupSource, err error) {
	o.v = v
	if o.cluster, err = s.clusterUUID(ctx); err != nil {
		return o, err
	}
	if o.Listing, err = repo.List(ctx, v.Name); err != nil {
		return o, err
	}
	return o, o.addRenamed(ctx, repo)
}

// addRenamed adds the backups that were made under a previous name of the volume, if it still has
// their snapshots.
func (o *backupSource) addRenamed(ctx context.Context, repo *backup.Repo) error {
	var unknown []string // IDs of the backups that the snapshots may belong to
	newest := uint32(0)  // the newest snapshot that is known to be a backup's
	for _, x := range o.Complete {
		newest = max(newest, snapshotOf(o.v, x).GetId())
	}
	for _, l := range o.v.Layers {
		id := strings.TrimPrefix(l.Name, backupSnapshot)
		// With a base under the current name, a policy's many snapshots are not worth a search.
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && (isBase(l) || id != l.Name || newest == 0 && l.Owner != "") && withID(o.Complete, id) == nil && withID(o.Running, id) == nil {
			unknown = append(unknown, id)
		}
	}
	if len(unknown) == 0 {
		return nil
	}
	complete, running, err := repo.Renamed(ctx, o.v.Id, o.v.Name, unknown)
	o.Complete, o.Running = append(o.Complete, complete...), append(o.Running, running...)
	slices.SortFunc(o.Complete, func(a, b *backup.Index) int { return cmp.Compare(a.CutUnixNs, b.CutUnixNs) })
	return err
}

// newBackupID derives an ID from now, or from the first later millisecond that no backup uses.
// Times can repeat when the clock is set back.
func newBackupID(now time.Time, older []*backup.Index) string {
	for ; ; now = now.Add(time.Millisecond) {
		id := strings.ReplaceAll(now.UTC().Format("20060102-150405.000"), ".", "-")
		if withID(older, id) == nil {
			return id
		}
	}
}

// beginBackups takes one group snapshot, and records the backups as started in the repository.
func (s BackupService) beginBackups(ctx context.Context, repo *backup.Repo, of []backupSource, r CreateBackup) (xs []*backup.Index, err error) {
	if err := repo.CheckLockPeriod(); err != nil { // before there is a snapshot to leave behind
		return nil, err
	}
	var names []string
	var all []*backup.Index
	for _, o := range of {
		names, all = append(names, o.v.Name), append(all, o.Complete...)
	}
	id := newBackupID(time.Now(), all)
	if _, err := s.Snapshots().CreateOwned(ctx, backupSnapshot+id, names, BaseOwner(repo)); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = s.abandon(ctx, repo, of, id, err)
		}
	}()
	for _, o := range of {
		if o.v, err = s.Meta.Volume(ctx, o.v.Name); err != nil {
			return nil, err
		}
		l := snapshotNamed(o.v, backupSnapshot+id)
		if l == nil {
			return nil, errSnapshotGone(o.v, backupSnapshot+id)
		}
		x := o.newIndex(id, l, r.Full)
		x.Deferred = r.BeginOnly
		if err := repo.Begin(ctx, x); err != nil {
			return nil, err
		}
		xs = append(xs, x)
	}
	return xs, nil
}
