// This file measures the data in a backup, for progress displays.

package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"
)

// measuredChunks is the most lists that DataBytes reads, so that a large restore starts without delay.
const measuredChunks = 1024

// DataBytes returns the bytes that a restore of x writes, and how many of them RestoreFrom skips with
// that offset. A chunk counts as full if its list is not read, because of measuredChunks or of an
// error, which is left to the restore to report. The lists stay in x for the restore.
func (r *Repo) DataBytes(ctx context.Context, x *Index, offset uint64) (total, skipped int64) {
	lists, g := map[uint32][]piece{}, r.newPipeline(ctx, workers)
	for i, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		if !x.packed() && i < measuredChunks || offset%ChunkBytes != 0 && uint64(c) == offset/ChunkBytes { // a packed index has the sizes
			g.startInOrder(func(ctx context.Context) (func() error, error) {
				pieces, err := r.pieces(ctx, x, c)
				return func() error { lists[c] = pieces; return nil }, err
			})
		}
	}
	_ = g.wait() // see above
	x.lists = lists
	for c := range x.Chunks {
		n := cmp.Or(sizeOf(lists[c]), int64(x.ref(c).data), x.chunkBytes(c))
		if total += n; uint64(c) >= offset/ChunkBytes {
			n = sizeOf(within(lists[c], 0, offset-offset%PieceBytes))
		}
		skipped += n
	}
	return total, skipped
}
