// This file extends the locks of the objects of format 3.

package backup

import (
	"context"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// lockLooseRound extends the locks of chunks until it is time to save the entry. What is missing or damaged
// is read from the snapshot again.
func (b *backupRun) lockLooseRound(ctx context.Context) error {
	r, x, due := b.r, b.x, b.r.newTimer(saveEvery)
	for _, c := range slices.Sorted(maps.Keys(x.Left.Lock)) {
		err := r.lockChunk(ctx, x, c, x.LockedUntilUnix, b.trusted, b.found, func(pieces uint64, _ error) error {
			b.readAgain(c, pieces)
			return nil
		})
		if err != nil {
			return err
		}
		delete(x.Left.Lock, c)
		if b.alive(); due() {
			break
		}
	}
	return nil
}

// lockChunk locks the list and the pieces of a chunk. It passes those that are missing or damaged to
// lost, which may be called concurrently.
func (r *Repo) lockChunk(ctx context.Context, x *Index, c uint32, until int64, intact bool, found *Damage, lost func(pieces uint64, why error) error) error {
	if x.Chunks[c] == "" {
		return nil
	}
	names, err := r.list(ctx, x, c)
	if err == nil {
		err = r.lockObject(ctx, x.Chunks[c], until, intact)
	}
	if status.Of(err) == status.Corrupt {
		return lost(wholeChunk, found.add([]lostPiece{{piece: x.list(c), why: err}}))
	}
	if err != nil {
		return err
	}
	return r.forEachPiece(ctx, nonZeroPieces(names), func(ctx context.Context, p int) error {
		err := r.lockObject(ctx, names[p], until, intact)
		if status.Of(err) == status.Corrupt {
			return lost(1<<p, found.add([]lostPiece{{piece: piece{name: names[p]}, why: err}}))
		}
		return err
	})
}

// lockObject locks an intact version of an object, and fails with status.Corrupt if there is none. If
// the caller knows that one is still locked, a sole version need not be read.
func (r *Repo) lockObject(ctx context.Context, name string, until int64, intact bool) error {
	vs, err := versionsOf(ctx, r.versions(), objectPath(name))
	if err != nil {
		return err
	}
	var v ObjectVersion
	if vs = withoutMarkers(vs); intact && len(vs) == 1 {
		v = vs[0]
	} else {
		v, err = r.firstIntact(ctx, objectPath(name), vs, func(raw []byte) error {
			return withBuffer(func(buf []byte) error { _, err := r.decodeObject(name, raw, buf); return err })
		})
	}
	if err == nil {
		err = r.lockVersion(ctx, v, until)
	}
	if status.Of(err) == status.NotFound {
		return r.errMissing(objectPath(name))
	}
	return err
}

// lockLoose locks all objects of a complete backup.
func (r *Repo) lockLoose(ctx context.Context, x *Index, until int64, intact bool, found *Damage, step func(int64)) error {
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		if err := r.lockChunk(ctx, x, c, until, intact, found, func(_ uint64, why error) error { return why }); err != nil {
			return err
		}
		step(0)
	}
	return nil
}
