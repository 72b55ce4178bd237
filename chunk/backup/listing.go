// This file lists and finds backups, including those whose index is damaged.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Damaged is a backup whose index is unreadable or missing. It cannot be restored. It affects no other backup,
// except that no data is deleted until it is removed, because the objects that it needs are unknown.
type Damaged struct {
	Volume, ID string
	Err        error // names the index
}

// Name returns VOLUME@ID.
func (d Damaged) Name() string { return ids.SnapshotName(d.Volume, d.ID) }

// idTime matches the time in an ID, which may begin with the name of a policy.
var idTime = lazy.Regexp(`^(.*)([0-9]{8}-[0-9]{6})`)

// MayBeNewer reports whether d may be newer than the backup with an ID. Its own ID is the only time that it still has.
func (d Damaged) MayBeNewer(id string) bool {
	own, other := idTime().FindStringSubmatch(d.ID), idTime().FindStringSubmatch(id)
	if own == nil || other == nil || own[1] == other[1] {
		return d.ID > id
	}
	return own[2] >= other[2]
}

// scan reads the indexes that count, for one volume or all, if wanted accepts their files. The intact
// ones are sorted by ByOrder. Backup IDs cannot order them, because they come from the clocks of
// different machines.
func (r *Repo) scan(ctx context.Context, volume string, wanted func(indexFile) bool) (Listing, error) {
	return r.scanWith(ctx, volume, wanted, func(*Index) {})
}

// scanWith is scan that passes the indexes to each as they arrive, one at a time.
func (r *Repo) scanWith(ctx context.Context, volume string, wanted func(indexFile) bool, each func(*Index)) (l Listing, err error) {
	all, _, err := r.expectedFiles(ctx, volume)
	if err != nil {
		return l, err
	}
	return r.loadAll(ctx, volume, slices.DeleteFunc(all, func(a attempts) bool { return !a.counts() || !wanted(a.top()) }), each)
}

func (r *Repo) loadAll(ctx context.Context, volume string, all []attempts, each func(*Index)) (l Listing, err error) {
	var marked map[string]bool
	if slices.ContainsFunc(all, func(a attempts) bool { return isComplete(a.top()) }) {
		if marked, err = r.marked(ctx, volume); err != nil {
			return l, err
		}
	}
	g := r.newPipeline(ctx, listWorkers)
	for _, files := range all {
		g.startInOrder(func(ctx context.Context) (func() error, error) {
			var one Listing
			var err error
			if x := r.outlines[files.top()]; x != nil && !marked[x.Name()] {
				one.addComplete(x)
			} else {
				err = r.load(ctx, files, &one)
			}
			for _, x := range slices.Concat(one.Complete, one.Documents) {
				if err == nil && marked[x.Name()] {
					err = r.loadState(ctx, x)
				}
			}
			return func() error {
				for _, x := range one.all() {
					each(x)
				}
				l.add(one)
				return nil
			}, err
		})
	}
	if err := g.wait(); err != nil {
		return Listing{}, err
	}
	for _, xs := range [][]*Index{l.Complete, l.Running, l.Documents} {
		slices.SortFunc(xs, ByOrder)
	}
	return l, nil
}

// load adds one backup to l. If a file is gone, the backup was completed or removed meanwhile, and is
// looked up again. A file that is missing but still listed is a broken link, and counts as damaged.
func (r *Repo) load(ctx context.Context, files attempts, l *Listing) error {
	if !files.counts() {
		return nil
	}
	f := files.top()
	x, err := r.getIndex(ctx, f.path())
	if status.Of(err) == status.NotFound {
		now, listErr := r.attemptsOf(ctx, f.volume, f.id)
		if listErr != nil {
			return listErr
		}
		if missing, err := r.isMissing(ctx, f.volume, f.id, now); err != nil {
			return err
		} else if missing {
			l.Damaged = append(l.Damaged, Damaged{f.volume, f.id, r.errMissingIndex(f.name())})
			return nil
		}
		if !slices.Contains(now, f) {
			l.vanished = l.vanished || !now.counts()
			return r.load(ctx, now, l)
		}
		err = status.Errorf(status.Corrupt, "the index %s in %s is listed but cannot be read: if it is a link, make its target available", f.path(), r.b)
		l.unreadable = append(l.unreadable, f.path())
	}
	if err == nil && x.ID == f.id && x.file(f.state).attempt != f.attempt {
		err = status.Errorf(status.Corrupt, "%s/%s was renamed: it is the index of attempt %d", r.b, f.path(), x.Attempt)
	}
	switch {
	case status.Of(err) == status.Corrupt:
		if backupID().MatchString(f.id) || f.attempt > 1 || r.Encrypted() {
			l.Damaged = append(l.Damaged, Damaged{f.volume, f.id, err})
		}
	case err != nil:
		return err
	case x.ID != f.id: // a copy or a link
		l.misplaced = append(l.misplaced, f.path())
	case f.state == stateRunning:
		l.Running = append(l.Running, x)
		l.earlier = append(l.earlier, files[1:]...)
	default:
		l.addComplete(x)
	}
	return nil
}

func (l *Listing) addComplete(x *Index) {
	if isDocument(x.Volume) {
		l.Documents = append(l.Documents, x)
	} else {
		l.Complete = append(l.Complete, x)
	}
}

func isComplete(f indexFile) bool { return f.state == stateComplete }

// names returns the sorted names below prefix that keep accepts.
func (r *Repo) names(ctx context.Context, prefix string, keep func(string) bool) (names []string, err error) {
	err = r.listNames(ctx, prefix, func(n string) error {
		if keep(n) {
			names = append(names, n)
		}
		return nil
	})
	slices.Sort(names)
	return names, err
}

// ByOrder orders backups by volume, then from oldest to newest.
func ByOrder(a, b *Index) int { return cmp.Or(cmp.Compare(a.Volume, b.Volume), ByAge(a, b)) }

// ByAge orders the backups of one volume from oldest to newest, also if it was renamed.
func ByAge(a, b *Index) int {
	return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(a.CutUnixNs, b.CutUnixNs), cmp.Compare(a.ID, b.ID))
}

// Backups lists the complete backups of a volume, oldest first, without those whose index is damaged. An empty
// name selects all volumes.
func (r *Repo) Backups(ctx context.Context, volume string) ([]*Index, error) {
	l, err := r.scan(ctx, volume, isComplete)
	return l.Complete, err
}

// Running lists the backups that were started but are incomplete, without the damaged ones.
func (r *Repo) Running(ctx context.Context, volume string) ([]*Index, error) {
	l, err := r.scan(ctx, volume, func(f indexFile) bool { return f.state == stateRunning })
	return l.Running, err
}

// Listing is every backup of a volume or of a repository.
type Listing struct {
	Complete, Running []*Index
	Documents         []*Index // complete ones
	Damaged           []Damaged

	earlier    []indexFile // the lower files of incomplete backups
	misplaced  []string    // files that hold the index of another backup
	unreadable []string    // broken links
	vanished   bool        // a backup was deleted before it could be read
}

func (l *Listing) add(m Listing) {
	l.Complete, l.Running, l.Documents = append(l.Complete, m.Complete...), append(l.Running, m.Running...), append(l.Documents, m.Documents...)
	l.Damaged, l.earlier = append(l.Damaged, m.Damaged...), append(l.earlier, m.earlier...)
	l.misplaced, l.unreadable = append(l.misplaced, m.misplaced...), append(l.unreadable, m.unreadable...)
	l.vanished = l.vanished || m.vanished
}

// all returns the intact backups and documents, complete or not.
func (l Listing) all() []*Index { return slices.Concat(l.Complete, l.Documents, l.Running) }

// List lists the backups of a volume, or of all volumes if the name is empty. A backup that
// completes meanwhile is not missed.
func (r *Repo) List(ctx context.Context, volume string) (Listing, error) {
	return r.scan(ctx, volume, anyFile)
}

func anyFile(indexFile) bool { return true }

// Summaries is List in little memory. The values of each index's Chunks are empty, so it cannot be used
// to read the backup. step, which may be nil, is called for each.
func (r *Repo) Summaries(ctx context.Context, volume string, step func()) (Listing, error) {
	var last map[uint32]string // the backups of a volume mostly have the same chunks
	return r.scanWith(ctx, volume, anyFile, func(x *Index) {
		for c := range x.Chunks {
			x.Chunks[c] = ""
		}
		if !maps.Equal(last, x.Chunks) {
			last = x.Chunks
		}
		if x.Chunks = last; step != nil {
			step()
		}
	})
}

// ListSome is List that reads only the incomplete backups, the one with the highest order, and those complete
// ones that choose returns. It gets the IDs of all complete ones, in ascending order.
func (r *Repo) ListSome(ctx context.Context, volume string, choose func(ids []string) []string) (Listing, error) {
	all, receipts, err := r.expectedFiles(ctx, volume)
	if err != nil {
		return Listing{}, err
	}
	var complete []string
	var last receipt
	for _, a := range all {
		if f := a.top(); isComplete(f) {
			if complete = append(complete, f.id); orderIn(receipts[f.name()]) > last.order {
				last = receipt{f.volume, f.id, orderIn(receipts[f.name()])}
			}
		}
	}
	chosen := append(choose(complete), last.id)
	wanted := func(f indexFile) bool { return !isComplete(f) || slices.Contains(chosen, f.id) }
	return r.loadAll(ctx, volume, slices.DeleteFunc(all, func(a attempts) bool { return !a.counts() || !wanted(a.top()) }), func(*Index) {})
}

// everyIndex is List for callers that must not overlook a backup. each is as in scanWith.
func (r *Repo) everyIndex(ctx context.Context, each func(*Index)) (Listing, error) {
	l, err := r.scanWith(ctx, "", anyFile, each)
	if err == nil {
		err = r.checkNoneOverlooked(ctx, l)
	}
	return l, err
}

// checkNoneOverlooked fails if an index is damaged or may have been renamed.
func (r *Repo) checkNoneOverlooked(ctx context.Context, l Listing) error {
	if len(l.Damaged) > 0 {
		return cmp.Or(r.markIndexes(ctx, l.Damaged), r.errDamaged(l.Damaged[0]))
	}
	strays, err := r.straysBeside(ctx, l)
	if err == nil && len(strays) > 0 {
		err = strays[0]
	}
	return err
}

// Find returns the backup VOLUME@ID, or the newest backup of VOLUME. It does not fall back to an
// older backup if the newest is damaged or missing.
func (r *Repo) Find(ctx context.Context, name string) (*Index, error) {
	volume, id := ids.ParseName(name)
	if id == "" {
		return r.newest(ctx, volume)
	}
	f, err := r.completeFile(ctx, volume, id)
	var x *Index
	if err == nil {
		x, err = r.getIndex(ctx, f.path())
	}
	if status.Of(err) == status.NotFound {
		if missing, err := r.isMissing(ctx, volume, id, nil); err != nil || missing {
			return nil, cmp.Or(err, r.errMissingIndex(name))
		}
		return nil, r.errNoBackup(name)
	}
	if err == nil {
		err = r.loadState(ctx, x)
	}
	return x, err
}

func (r *Repo) errNoBackup(name string) error {
	return status.Errorf(status.NotFound, "%s has no backup %s: list backups with `cairn backup ls %s`", r.b, name, ids.ShellWord(r.b.String()))
}

func (r *Repo) newest(ctx context.Context, volume string) (*Index, error) {
	var last *Index
	l, err := r.scanOutlines(ctx, volume, isComplete, func(x *Index) { // only one keeps its chunks in memory
		if x.Left == nil && (last == nil || ByOrder(last, x) < 0) {
			x, last = last, x
		}
		if x != nil {
			x.Chunks = nil
		}
	})
	intact, damaged := slices.Concat(l.Complete, l.Documents), l.Damaged
	switch {
	case err != nil:
		return nil, err
	case l.vanished: // a newer one, which the listing lacks, may have made it expire
		return r.newest(ctx, volume)
	case volume == "" || len(intact)+len(damaged) == 0:
		return nil, status.Errorf(status.NotFound, "%s has no backup of volume %q: list backups with `cairn backup ls %s`", r.b, volume, ids.ShellWord(r.b.String()))
	case len(intact) == 0:
		return nil, damaged[len(damaged)-1].Err
	}
	x := intact[len(intact)-1]
	switch err := r.checkNoneNewer(ctx, x, damaged); {
	case status.Of(err) == status.Corrupt:
		return nil, fmt.Errorf("%w; to use the newest intact backup instead, name it: %s", err, x.Name())
	case err != nil:
		return nil, err
	case x != last || x.outlined: // the newest has just got a new attempt, or been deleted
		return r.Find(ctx, x.Name())
	}
	return x, nil
}

// checkNoneNewer fails if one of the damaged backups, or a lost one, may be newer than x.
func (r *Repo) checkNoneNewer(ctx context.Context, x *Index, damaged []Damaged) error {
	if len(damaged) > 0 {
		receipts, err := r.receipts(ctx, x.Volume)
		if i := slices.IndexFunc(damaged, func(d Damaged) bool { return d.mayFollow(x, receipts) }); err != nil || i >= 0 {
			return cmp.Or(err, damaged[max(i, 0)].Err)
		}
	}
	return r.CheckNoneLost(ctx, x.Volume)
}
