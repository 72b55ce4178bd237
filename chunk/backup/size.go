// This file measures the data in a backup, for progress displays.

package backup

import (
	"context"
	"maps"
	"math/bits"
	"slices"
)

// measuredChunks is the most lists that DataBytes reads, so that a large restore starts without delay.
const measuredChunks = 1024

// DataBytes returns the bytes that a restore of x writes, and how many of them RestoreFrom skips with
// that offset. A chunk counts as full if its list is not read, because of measuredChunks or of an
// error, which is left to the restore to report. The lists stay in x for the restore.
func (r *Repo) DataBytes(ctx context.Context, x *Index, offset uint64) (total, skipped int64) {
	chunks := slices.Sorted(maps.Keys(x.Chunks))
	pieces := slices.Repeat([]uint64{wholeChunk}, len(chunks))
	x.lists = make([][]string, min(len(chunks), measuredChunks))
	g := r.newGroup(ctx)
	for i, c := range chunks[:len(x.lists)] {
		g.Start(func(ctx context.Context) error {
			names, err := r.list(ctx, x, c)
			if err == nil {
				x.lists[i], pieces[i] = names, nonZeroPieces(names)
			}
			return err
		})
	}
	_ = g.Wait() // see above
	for i, c := range chunks {
		for m := pieces[i]; m != 0; m &= m - 1 {
			off := uint64(c)*ChunkBytes + uint64(bits.TrailingZeros64(m))*PieceBytes
			n := int64(min(PieceBytes, x.SizeBytes-min(off, x.SizeBytes)))
			if total += n; off+PieceBytes <= offset {
				skipped += n
			}
		}
	}
	return total, skipped
}
