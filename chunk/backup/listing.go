// This file lists and finds backups, including those whose index is damaged.

package backup

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Damaged is a backup whose index is unreadable. It cannot be restored. It affects no other backup,
// except that no data is deleted until it is removed, because the objects that it needs are unknown.
type Damaged struct {
	Volume, ID string
	Err        error // names the index
}

// Name returns VOLUME@ID.
func (d Damaged) Name() string { return ids.SnapshotName(d.Volume, d.ID) }

// scan reads the indexes under volumes/ or running/, for one volume or all. The intact ones are
// sorted by ByCut. Backup IDs cannot order them, because they come from the clocks of different
// machines.
func (r *Repo) scan(ctx context.Context, where, volume string) (intact []*Index, damaged []Damaged, err error) {
	prefix := where + "/"
	if volume != "" {
		prefix += volume + "/"
	}
	names, err := r.names(ctx, prefix, indexPath.MatchString)
	if err != nil {
		return nil, nil, err
	}
	for _, n := range names {
		x, err := r.getListedIndex(ctx, n)
		switch path := strings.Split(n, "/"); status.Of(err) {
		case status.OK:
			if x.ID == path[2] { // not a copy or a link
				intact = append(intact, x)
			}
		case status.NotFound: // completed or removed meanwhile
		case status.Corrupt:
			if backupID.MatchString(path[2]) {
				damaged = append(damaged, Damaged{path[1], path[2], err})
			}
		default:
			return nil, nil, err
		}
	}
	slices.SortFunc(intact, ByCut)
	return intact, damaged, nil
}

// getListedIndex reads an index that a listing named. One that is missing but still listed was not
// removed meanwhile: it is a broken link, and counts as damaged.
func (r *Repo) getListedIndex(ctx context.Context, name string) (*Index, error) {
	x, err := r.getIndex(ctx, name)
	if status.Of(err) != status.NotFound {
		return x, err
	}
	still, listErr := r.names(ctx, name[:strings.LastIndex(name, "/")+1], func(n string) bool { return n == name })
	if len(still) > 0 {
		return nil, status.Errorf(status.Corrupt, "the index %s in %s is listed but cannot be read: if it is a link, make its target available", name, r.b)
	}
	return nil, cmp.Or(listErr, err)
}

// names returns the sorted names below prefix that keep accepts.
func (r *Repo) names(ctx context.Context, prefix string, keep func(string) bool) (names []string, err error) {
	err = r.b.List(ctx, prefix, func(n string) error {
		if keep(n) {
			names = append(names, n)
		}
		return nil
	})
	slices.Sort(names)
	return names, err
}

// ByCut orders backups by volume, then from oldest to newest.
func ByCut(a, b *Index) int {
	return cmp.Or(cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.CutUnixNs, b.CutUnixNs), cmp.Compare(a.ID, b.ID))
}

// Backups lists the complete backups of a volume, oldest first, without the damaged ones. An empty
// name selects all volumes.
func (r *Repo) Backups(ctx context.Context, volume string) ([]*Index, error) {
	intact, _, err := r.scan(ctx, "volumes", volume)
	return intact, err
}

// Running lists the backups that were started but are incomplete, without the damaged ones.
func (r *Repo) Running(ctx context.Context, volume string) ([]*Index, error) {
	intact, _, err := r.scan(ctx, "running", volume)
	return intact, err
}

// Listing is every backup of a volume or of a repository.
type Listing struct {
	Complete, Running []*Index
	Damaged           []Damaged
}

// List lists the backups of a volume, or of all volumes if the name is empty. Incomplete backups
// are read first, so that one that completes meanwhile is not missed.
func (r *Repo) List(ctx context.Context, volume string) (Listing, error) {
	running, damagedRunning, err := r.scan(ctx, "running", volume)
	if err != nil {
		return Listing{}, err
	}
	complete, damaged, err := r.scan(ctx, "volumes", volume)
	return Listing{complete, running, append(damaged, damagedRunning...)}, err
}

// everyIndex is List for callers that must not overlook a backup. It fails if one is damaged or may
// have been renamed.
func (r *Repo) everyIndex(ctx context.Context) (Listing, error) {
	l, err := r.List(ctx, "")
	if err != nil {
		return l, err
	}
	if len(l.Damaged) > 0 {
		d := l.Damaged[0]
		return l, status.Errorf(status.Corrupt, "%w; delete that backup with `cairn backup rm %s %s`", d.Err, ids.ShellWord(r.b.String()), d.Name())
	}
	return l, r.checkNoStrayIndex(ctx, l)
}

// all lists every backup, complete or not, and fails like everyIndex.
func (r *Repo) all(ctx context.Context) ([]*Index, error) {
	l, err := r.everyIndex(ctx)
	return slices.Concat(l.Complete, l.Running), err
}

// Find returns the backup VOLUME@ID, or the newest backup of VOLUME. It does not fall back to an
// older backup if the newest is damaged.
func (r *Repo) Find(ctx context.Context, name string) (*Index, error) {
	volume, id := ids.ParseName(name)
	if id == "" {
		return r.newest(ctx, volume)
	}
	x, err := r.getIndex(ctx, "volumes/"+volume+"/"+id)
	if status.Of(err) == status.NotFound {
		return nil, status.Errorf(status.NotFound, "%s has no backup %s: list backups with `cairn backup ls %s`", r.b, name, ids.ShellWord(r.b.String()))
	}
	return x, err
}

func (r *Repo) newest(ctx context.Context, volume string) (*Index, error) {
	intact, damaged, err := r.scan(ctx, "volumes", volume)
	switch {
	case err != nil:
		return nil, err
	case volume == "" || len(intact)+len(damaged) == 0:
		return nil, status.Errorf(status.NotFound, "%s has no backup of volume %q: list backups with `cairn backup ls %s`", r.b, volume, ids.ShellWord(r.b.String()))
	case len(intact) == 0:
		return nil, damaged[len(damaged)-1].Err
	}
	x := intact[len(intact)-1]
	for _, d := range damaged {
		if d.ID > x.ID { // the ID is the only time that a damaged backup still has
			return nil, status.Errorf(status.Corrupt, "%w; to use the newest intact backup instead, name it: %s", d.Err, x.Name())
		}
	}
	return x, nil
}
