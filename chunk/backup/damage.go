// This file collects the damage that an operation meets, and finds the backups that share it.

package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// Damage knows which objects of some backups are missing or damaged.
type Damage struct {
	r *Repo

	mu       sync.Mutex
	files    map[string]*fileDamage // by path
	lists    map[listKey][]Bad      // the damaged ranges of the chunks that were examined
	recorded bool                   // nothing was added since record
}

type fileDamage struct {
	why   error
	whole bool
	at    map[uint32]bool // otherwise the offsets of the damaged pieces
}

type listKey struct {
	chunk uint32
	list  string
}

func (r *Repo) newDamage() *Damage {
	return &Damage{r: r, files: map[string]*fileDamage{}, lists: map[listKey][]Bad{}, recorded: true}
}

// add returns the error of the first piece, or nil.
func (d *Damage) add(lost []lostPiece) (first error) {
	for _, p := range lost {
		d.addAt(p.path(), p.at, p.missing || p.pack == "", p.why)
		first = cmp.Or(first, p.why)
	}
	return first
}

// addMissing returns the error for the missing file.
func (d *Damage) addMissing(path string) error {
	why := d.r.errMissing(path)
	d.addAt(path, 0, true, why)
	return why
}

func (d *Damage) addAt(path string, at uint32, whole bool, why error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.files[path]
	if f == nil {
		f = &fileDamage{why: why}
		d.files[path] = f
	}
	if f.whole || !whole && f.at[at] {
		return
	}
	if f.whole = whole; !whole && f.at == nil {
		f.at = map[uint32]bool{}
	}
	if d.recorded = false; !whole {
		f.at[at] = true
	}
	clear(d.lists)
}

func (d *Damage) isEmpty() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.files) == 0
}

// of returns why a piece is lost, or nil.
func (d *Damage) of(p piece) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if f := d.files[p.path()]; f != nil && (f.whole || f.at[p.at]) {
		return f.why
	}
	return nil
}

// pieces is Repo.pieces that notes a damaged list.
func (d *Damage) pieces(ctx context.Context, x *Index, c uint32) ([]piece, error) {
	pieces, err := d.r.pieces(ctx, x, c)
	if status.Of(err) == status.Corrupt {
		err = d.add([]lostPiece{{piece: x.list(c), why: err}})
	}
	return pieces, err
}

// ranges returns an entry for each damaged file that each chunk of a backup needs, in order.
func (d *Damage) ranges(ctx context.Context, x *Index, step func()) (all []Bad, err error) {
	g := d.r.newPipeline(ctx, workers)
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		if !d.suspects(x, c) {
			continue
		}
		g.startInOrder(func(ctx context.Context) (func() error, error) {
			bad, err := d.examine(ctx, x, c)
			return func() error {
				for _, b := range bad {
					all = append(all, Bad{x.Name(), b.Offset, b.Why})
				}
				step()
				return nil
			}, err
		})
	}
	err = g.wait()
	return all, err
}

// suspects reports whether a chunk may be damaged, without reading its list.
func (d *Damage) suspects(x *Index, c uint32) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if bad, known := d.lists[listKey{c, x.Chunks[c]}]; known || len(d.files) == 0 {
		return len(bad) > 0
	}
	return !x.packed() || slices.ContainsFunc(x.ref(c).packs, func(p packUse) bool { return d.files[packPath(p.name)] != nil })
}

func (d *Damage) examine(ctx context.Context, x *Index, c uint32) ([]Bad, error) {
	key := listKey{c, x.Chunks[c]}
	d.mu.Lock()
	bad, known := d.lists[key]
	d.mu.Unlock()
	if known {
		return bad, nil
	}
	pieces, err := []piece(nil), d.of(x.list(c))
	if err == nil {
		pieces, err = d.r.pieces(ctx, x, c)
	}
	if status.Of(err) == status.Corrupt {
		bad = append(bad, Bad{Offset: uint64(c) * ChunkBytes, Why: err.Error()})
	} else if err != nil {
		return nil, err
	}
	reported := map[string]bool{}
	for _, p := range pieces {
		if why := d.of(p); why != nil && !reported[p.pack] {
			bad, reported[p.pack] = append(bad, Bad{Offset: p.off, Why: why.Error()}), p.pack != ""
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lists[key] = bad
	return bad, nil
}

// confirm returns the first of a backup's ranges that is still damaged. Unlike a pack, a loose object
// may have been written again under its name since it was found damaged or missing.
func (d *Damage) confirm(ctx context.Context, x *Index, bad []Bad, step func()) ([]Bad, error) {
	for _, b := range slices.CompactFunc(bad, func(a, b Bad) bool { return a.Offset/ChunkBytes == b.Offset/ChunkBytes }) {
		pieces, err := d.r.pieces(ctx, x, uint32(b.Offset/ChunkBytes))
		for _, p := range pieces {
			if err == nil && d.of(p) != nil {
				var lost []lostPiece
				if lost, err = d.r.readLoose(ctx, p, discard); len(lost) > 0 {
					err = lost[0].why
				}
			}
		}
		if step(); status.Of(err) == status.Corrupt {
			return []Bad{{b.Backup, b.Offset, err.Error()}}, nil
		} else if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// record marks every backup that needs a damaged object, complete or not, beginning with first. A backup
// looks for a mark on its base after it has written its index, and record looks for new indexes
// after it has written marks, so one of them sees the other.
func (d *Damage) record(ctx context.Context, first []*Index, step func()) error {
	d.mu.Lock()
	done := d.recorded
	d.recorded = true
	d.mu.Unlock()
	if done {
		return nil
	}
	err := d.markAll(ctx, first, step)
	if err != nil {
		d.mu.Lock()
		d.recorded = false
		d.mu.Unlock()
	}
	return err
}

func (d *Damage) markAll(ctx context.Context, first []*Index, step func()) error {
	var failed error
	more, examined, met, marked := true, map[indexFile]bool{}, map[string]bool{}, map[string]bool{}
	mark := func(x *Index) {
		if step(); failed == nil && x.Damage == "" && !marked[x.Name()] && (x.Left == nil || x.hasProgress()) {
			var bad []Bad
			if bad, failed = d.ranges(ctx, x, step); failed == nil && !x.packed() && !met[x.Name()] {
				bad, failed = d.confirm(ctx, x, bad, step)
			}
			if len(bad) > 0 {
				more, marked[x.Name()], failed = true, true, cmp.Or(failed, d.r.mark(ctx, x, bad[0].Why, false))
			}
		}
		x.Chunks = nil
	}
	for _, x := range first {
		met[x.Name()] = true
		mark(new(*x)) // others may be reading x
	}
	for more && failed == nil {
		more = false
		l, err := d.r.scanWith(ctx, "", func(f indexFile) bool { return !examined[f] }, mark)
		for _, x := range slices.Concat(l.Complete, l.Documents) {
			examined[x.file(stateComplete)] = true
		}
		// Of the outranked attempts, only one that has succeeded can count again. A sweep may have freed the others' data.
		l.earlier = slices.DeleteFunc(slices.Clone(l.earlier), func(f indexFile) bool {
			return !isComplete(f) || slices.Contains(l.earlier, indexFile{f.volume, f.id, f.attempt, stateRunning})
		})
		earlier, earlierErr := d.r.readEarlier(ctx, &l)
		for _, x := range earlier {
			mark(x)
		}
		failed = cmp.Or(failed, err, earlierErr)
	}
	if failed != nil {
		return failed
	}
	return d.r.markManifests(ctx)
}
