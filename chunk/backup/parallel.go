// This file sets up chunk/copier for the work on pieces, and lends buffers for them.

package backup

import (
	"context"
	"math"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
)

const (
	// workers is the number of pieces in progress. Most of them wait for the storage.
	workers = 8
	// saveEvery is the interval at which a backup or a restore records its progress.
	saveEvery = 4 * time.Second
)

// The copier's pieces must be those of the format.
var _ [PieceBytes]struct{} = [copier.Piece]struct{}{}

func (r *Repo) depth() int {
	if r.sim != nil {
		return 1
	}
	return workers
}

func (r *Repo) newGroup(ctx context.Context) *copier.Group { return copier.NewGroup(ctx, r.depth()) }

// Limited returns a view of the repository whose backups and restores together copy at most so many
// bytes of volume data per second. 0 means no limit.
func (r *Repo) Limited(bytesPerSecond uint64) *Repo {
	view := *r
	view.limit = copier.NewLimit(bytesPerSecond)
	return &view
}

// newJob returns a job that ends with the last of the chunks, which are sorted.
func (r *Repo) newJob(chunks []uint32) copier.Job {
	job := copier.Job{Interval: saveEvery, Limit: r.limit, Depth: r.depth(), Now: r.now}
	if len(chunks) > 0 {
		job.End = (int64(chunks[len(chunks)-1]) + 1) * ChunkBytes
	}
	return job
}

// nextMarked returns the offset of the first marked piece that ends after off, or math.MaxInt64.
// marked returns the pieces of chunks[i].
func nextMarked(chunks []uint32, off int64, marked func(i int) uint64) int64 {
	for i, _ := slices.BinarySearch(chunks, uint32(off/ChunkBytes)); i < len(chunks); i++ {
		begin := int64(chunks[i]) * ChunkBytes
		passed := max(0, off-begin) / PieceBytes
		if m := marked(i) >> passed << passed; m != 0 {
			return begin + int64(bits.TrailingZeros64(m))*PieceBytes
		}
	}
	return math.MaxInt64
}

// forEachPiece calls do concurrently for every marked piece and stops at the first error.
func (r *Repo) forEachPiece(ctx context.Context, marked uint64, do func(ctx context.Context, piece int) error) error {
	g := r.newGroup(ctx)
	for m := marked; m != 0; m &= m - 1 {
		g.Start(func(ctx context.Context) error { return do(ctx, bits.TrailingZeros64(m)) })
	}
	return g.Wait()
}

// newTimer returns a function that reports whether it is time to record progress. A clock that is
// set back counts as well.
func (r *Repo) newTimer() (due func() bool) {
	began := r.now()
	return func() bool { return r.now().Sub(began).Abs() >= saveEvery }
}

// buffer holds a piece in any encoding.
type buffer [PieceBytes + 4096]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// withBuffer lends a buffer to do. After a failure it is not reused, because a request that was
// abandoned may still refer to it.
func withBuffer(do func(buf []byte) error) error {
	buf := buffers.Get().(*buffer)
	err := do(buf[:])
	if err == nil {
		buffers.Put(buf)
	}
	return err
}
