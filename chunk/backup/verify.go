// This file verifies backups.

package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// Bad describes a missing or damaged object that a backup needs.
type Bad struct {
	Backup string // VOLUME@ID; empty for an index that was renamed or moved
	Offset uint64 // within the volume
	Why    string // names the object
}

// Verify reads every object that the backups need, once each, and returns those that are missing or
// damaged, and the indexes that were renamed or moved. An error means that the bucket could not be read.
func (r *Repo) Verify(ctx context.Context, xs []*Index, step func(int64)) (bad []Bad, objects int, err error) {
	if err := r.checkCopy(ctx); err != nil {
		return nil, 0, err
	}
	strays, err := r.strayIndexes(ctx)
	if err != nil {
		return nil, 0, err
	}
	for _, s := range strays {
		bad = append(bad, Bad{Why: s.Error()})
	}
	seen := map[string]error{}
	damaged, err := r.verifyObjects(ctx, xs, seen, step)
	bad = append(bad, damaged...)
	slices.SortFunc(bad, func(a, b Bad) int {
		return cmp.Or(cmp.Compare(a.Backup, b.Backup), cmp.Compare(a.Offset, b.Offset))
	})
	return bad, len(seen), err
}

// verifyObjects records in seen the result for each object that it reads, which is nil if it is intact.
func (r *Repo) verifyObjects(ctx context.Context, xs []*Index, seen map[string]error, step func(int64)) (bad []Bad, err error) {
	var mu sync.Mutex // guards bad, seen
	look := func(x *Index, off uint64, name string, read func() error) error {
		mu.Lock()
		was, ok := seen[name]
		mu.Unlock()
		if !ok {
			if was = read(); was != nil && status.Of(was) != status.Corrupt {
				return was
			}
		}
		mu.Lock()
		defer mu.Unlock()
		seen[name] = was
		if was != nil {
			bad = append(bad, Bad{x.Name(), off, was.Error()})
		}
		return nil
	}
	for _, x := range xs {
		for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
			var names []string
			begin := uint64(c) * ChunkBytes
			if err := look(x, begin, "list "+x.Chunks[c], func() error { _, err := r.list(ctx, x, c); return err }); err != nil {
				return bad, err
			}
			if seen["list "+x.Chunks[c]] == nil {
				if names, err = r.list(ctx, x, c); err != nil {
					return bad, err
				}
			}
			err := r.forEachPiece(ctx, nonZeroPieces(names), func(ctx context.Context, p int) error {
				off := begin + uint64(p)*PieceBytes
				return look(x, off, names[p], func() error {
					return withBuffer(func(buf []byte) error { _, err := r.piece(ctx, x, names[p], off, buf); return err })
				})
			})
			if err != nil {
				return bad, err
			}
			step(x.chunkBytes(c))
		}
	}
	return bad, nil
}
