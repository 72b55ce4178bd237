// This file finds a volume's backups, and the snapshots that they were made from.

package backupops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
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

// backupSnapshot is the name prefix of a backup's snapshot. The backup's ID follows it.
const backupSnapshot = "backup-"

// backupSource is a volume to back up, with its backups from oldest to newest.
type backupSource struct {
	v       *pb.Volume
	cluster string // the id of the volume's cluster; "" before state version 7
	ordered bool   // its new backups get an order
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
		o, err := s.backupSourceOf(ctx, repo, v, "")
		if err != nil {
			return nil, err
		}
		running := o.Running
		o.Running = nil
		for _, x := range running {
			if l := volumeops.SnapshotOf(v, x); x.Task != 0 || l != nil && !isBase(l) { // not a command's to resume or discard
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

// baseCandidates is how many of a volume's newest backed-up snapshots are considered as a base.
const baseCandidates = 3

// relevantBackups chooses among the IDs of a volume's complete backups: the last, those of its bases, and
// those of its newest snapshots. So a backup does not read the volume's whole history.
func relevantBackups(v *pb.Volume, complete []string) []string {
	chosen, newer := slices.Clone(complete[max(0, len(complete)-1):]), 0
	for _, l := range slices.SortedFunc(slices.Values(v.Layers), func(a, b *pb.Layer) int { return cmp.Compare(b.Id, a.Id) }) {
		for _, id := range slices.Compact([]string{l.Name, strings.TrimPrefix(l.Name, backupSnapshot)}) {
			if _, found := slices.BinarySearch(complete, id); found && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
				if newer++; newer <= baseCandidates || isBase(l) || id != l.Name {
					chosen = append(chosen, id)
				}
			}
		}
	}
	return chosen
}

// backupSourceOf lists a volume's incomplete backups, the relevant complete ones, and the one with an ID.
func (s BackupService) backupSourceOf(ctx context.Context, repo *backup.Repo, v *pb.Volume, id string) (o backupSource, err error) {
	o.v = v
	if o.cluster, o.ordered, err = s.writer(ctx); err != nil {
		return o, err
	}
	if o.Listing, err = repo.ListSome(ctx, v.Name, func(complete []string) []string { return append(relevantBackups(v, complete), id) }); err != nil {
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
		newest = max(newest, volumeops.SnapshotOf(o.v, x).GetId())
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
	slices.SortFunc(o.Complete, backup.ByAge)
	return err
}

// order places x, the backup of the snapshot l, among the volume's other backups.
func (o backupSource) order(x *backup.Index, l *pb.Layer) {
	var earlier, later []*backup.Index
	for _, y := range slices.Concat(o.Complete, o.Running, o.others) {
		switch {
		case y.ID == x.ID:
		case volumeops.SnapshotOf(o.v, y).GetId() > l.Id:
			later = append(later, y)
		default:
			earlier = append(earlier, y)
		}
	}
	if o.ordered {
		x.Follow(earlier, later)
	}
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

// unusedBackupID returns the ID of a new backup of the volumes or documents with these names.
func unusedBackupID(ctx context.Context, repo *backup.Repo, names ...string) (string, error) {
	var used []*backup.Index
	for _, name := range names {
		l, err := repo.ListSome(ctx, name, func(complete []string) []string {
			for _, id := range complete {
				used = append(used, &backup.Index{ID: id})
			}
			return nil
		})
		if err != nil {
			return "", err
		}
		used = append(used, l.Running...)
	}
	return newBackupID(time.Now(), used), nil
}
