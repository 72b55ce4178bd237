// This file extends the locks of packs, with about one request for each.

package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairnstore/cairn/proto/status"
)

// lockedTogether is the number of chunks whose packs are locked between two reports of progress.
const lockedTogether = 16

// packLocker locks the packs of one backup until one date.
type packLocker struct {
	r        *Repo
	until    int64
	versions map[string][]ObjectVersion // by path, without delete markers
	locked   sync.Map                   // ObjectVersion → func() error
}

func (r *Repo) newPackLocker(ctx context.Context, x *Index, until int64) (*packLocker, error) {
	l := &packLocker{r: r, until: until, versions: map[string][]ObjectVersion{}}
	for _, prefix := range volumePrefixes(x.packs()) {
		err := r.versions().Versions(ctx, prefix, func(vs []ObjectVersion) error {
			path := vs[0].Name
			l.versions[path] = withoutMarkers(vs)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return l, nil
}

// lockChunks locks an intact version of each pack of some chunks. If the caller knows that one is
// still locked, a sole version need not be read. Damage is added to found, and is an error once the rest is locked.
func (l *packLocker) lockChunks(ctx context.Context, x *Index, chunks []uint32, intact bool, found *Damage) error {
	g := l.r.newGroup(ctx)
	var damage atomic.Pointer[error]
	for _, c := range chunks {
		pieces := sync.OnceValues(func() ([]piece, error) {
			all, err := found.pieces(ctx, x, c)
			return append(all, x.list(c)), err
		})
		for _, pack := range slices.CompactFunc(x.ref(c).packs, func(a, b packUse) bool { return a.name == b.name }) {
			g.Start(func(ctx context.Context) error {
				v, err := l.choose(ctx, pack.name, intact, pieces, found)
				if err == nil {
					err = l.lock(ctx, v)
				}
				if status.Of(err) == status.NotFound {
					err = found.addMissing(packPath(pack.name))
				}
				if status.Of(err) == status.Corrupt {
					damage.CompareAndSwap(nil, &err)
					return nil
				}
				return err
			})
		}
	}
	if err := g.Wait(); err != nil || damage.Load() == nil {
		return err
	}
	return *damage.Load()
}

// choose returns the oldest version of a pack in which a chunk's pieces are intact.
func (l *packLocker) choose(ctx context.Context, pack string, intact bool, pieces func() ([]piece, error), found *Damage) (v ObjectVersion, err error) {
	vs := l.versions[packPath(pack)]
	if len(vs) == 0 {
		return v, status.NotFound
	}
	if intact && len(vs) == 1 {
		return vs[0], nil
	}
	all, err := pieces()
	if err != nil {
		return v, err
	}
	var first []lostPiece
	for _, v := range vs {
		var lost []lostPiece
		for _, batch := range batches(slices.DeleteFunc(slices.Clone(all), func(p piece) bool { return p.pack != pack })) {
			some, err := l.r.readPacked(ctx, v.ID, batch, discard)
			if lost = append(lost, some...); err != nil {
				return v, err
			}
		}
		if len(lost) == 0 {
			return v, nil
		}
		if first == nil {
			first = lost
		}
	}
	return v, found.add(first)
}

// lock asks for a version's lock only if the storage refuses to extend it.
func (l *packLocker) lock(ctx context.Context, v ObjectVersion) error {
	once, _ := l.locked.LoadOrStore(v, sync.OnceValue(func() error { return l.r.extendLock(ctx, v, l.until) }))
	return once.(func() error)()
}

// lockPacksRound extends the locks of chunks until it is time to save the entry.
func (b *backupRun) lockPacksRound(ctx context.Context) (err error) {
	x := b.x
	if b.locker == nil {
		if b.locker, err = b.r.newPackLocker(ctx, x, x.LockedUntilUnix); err != nil {
			return err
		}
	}
	l, due := b.locker, b.r.newTimer(maxSaveInterval)
	for chunks := range slices.Chunk(slices.Sorted(maps.Keys(x.Left.Lock)), lockedTogether) {
		if err := l.lockChunks(ctx, x, chunks, b.trusted, b.found); err != nil {
			return err
		}
		for _, c := range chunks {
			delete(x.Left.Lock, c)
		}
		if b.alive(); due() {
			break
		}
	}
	return nil
}

// lockPacks locks all packs of a complete backup.
func (r *Repo) lockPacks(ctx context.Context, x *Index, until int64, intact bool, found *Damage, step func(int64)) error {
	l, err := r.newPackLocker(ctx, x, until)
	if err != nil {
		return err
	}
	var damage error
	for chunks := range slices.Chunk(slices.Sorted(maps.Keys(x.Chunks)), lockedTogether) {
		if err := l.lockChunks(ctx, x, chunks, intact, found); status.Of(err) == status.Corrupt {
			damage = cmp.Or(damage, err)
		} else if err != nil {
			return err
		}
		step(0)
	}
	return damage
}
