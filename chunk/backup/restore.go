// This file restores backups.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/proto/status"
)

// Bytes returns an upper bound on the non-zero bytes in the backup.
func (x *Index) Bytes() (n int64) {
	for c := range x.Chunks {
		n += x.chunkBytes(c)
	}
	return n
}

// chunkBytes returns the size of a chunk, of which the last may be shorter.
func (x *Index) chunkBytes(c uint32) int64 {
	return int64(min(ChunkBytes, x.SizeBytes-min(x.SizeBytes, uint64(c)*ChunkBytes)))
}

// Restore writes the non-zero pieces of a backup. Each object is verified against its checksum
// before any of it is written, and the first failure stops the restore. To resume an interrupted
// restore of the same backup, pass its target as there (otherwise nil): pieces that already have
// the right checksum are not fetched or written again. The backup is pinned meanwhile.
func (r *Repo) Restore(ctx context.Context, x *Index, there io.ReaderAt, to io.WriterAt, step func(int64)) error {
	return r.RestoreWith(ctx, x, RestoreOptions{To: to, Step: step, There: there})
}

// RestoreFrom is Restore for a caller that keeps a cursor. It skips the pieces that end at or before
// offset. Every few seconds and at the end, while no write is in flight, it calls reached with an offset
// below which everything has been written. reached must flush the target before it stores the offset.
func (r *Repo) RestoreFrom(ctx context.Context, x *Index, offset uint64, to io.WriterAt, step func(int64), reached func(offset uint64) error) error {
	return r.RestoreWith(ctx, x, RestoreOptions{To: to, From: offset, Step: step, Reached: reached})
}

// Sparse wraps a new target, so that long runs of zeros within pieces are not written either.
func Sparse(to io.WriterAt) io.WriterAt { return copier.Sparse{To: to, Block: 32 << 10} }

// RestoreOptions describe the target of a restore. Only To is required.
type RestoreOptions struct {
	To      io.WriterAt
	From    uint64 // see RestoreFrom
	Step    func(int64)
	Reached func(offset uint64) error

	// If Zero is set, the target is not new. It equals Known, or zeros if that is nil, except in Changed,
	// where it is read from There. Only the differences are downloaded, and Zero clears what the backup lacks.
	// Without Zero, There is as in Restore.
	Known   *Index
	Changed Dirty
	There   io.ReaderAt
	Zero    func(off, n uint64) error

	// If Lost is set, the restore skips what is missing or damaged, and passes those ranges to it, one at a
	// time and in any order.
	Lost func(off, n uint64)
}

type restoreRun struct {
	RestoreOptions
	r      *Repo
	x      *Index
	found  *Damage
	copies *pipeline // those since the last call of Reached
	due    func() bool
	mu     sync.Mutex // guards Lost
}

// CheckNotWrong fails if a backup is known to hold other data than its snapshot, although its checksums are right.
func (x *Index) CheckNotWrong() error {
	if !x.wrong {
		return nil
	}
	return status.Errorf(status.Corrupt, "backup %s does not hold the right data: %s; use another one, or accept that with --salvage", x.Name(), x.Damage)
}

// RestoreWith is the general form of Restore. It records the damage that it meets.
func (r *Repo) RestoreWith(ctx context.Context, x *Index, o RestoreOptions) (err error) {
	if err := x.CheckNotWrong(); err != nil && o.Lost == nil {
		return err
	}
	s := &restoreRun{RestoreOptions: o, r: r, x: x, found: r.newDamage()}
	if s.Known = cmp.Or(s.Known, &Index{}); s.Step == nil {
		s.Step = func(int64) {}
	}
	if !x.pinned {
		defer r.Hold(ctx, x)()
	}
	if f, ok := s.To.(*os.File); ok {
		image := NewImageFile(f)
		defer func() { err = cmp.Or(err, image.Close()) }()
		if s.To = image; s.There == nil && s.Zero == nil {
			s.To = Sparse(image)
		}
	}
	if err = s.copy(ctx); s.found.isEmpty() {
		return err
	}
	if gone := r.explainLoss(ctx, x, status.Corrupt); status.Of(gone) == status.NotFound {
		return gone
	}
	_ = s.found.record(ctx, []*Index{x}, func() { s.Step(0) }) // a restore needs no write, and reports the damage itself
	return err
}

// explainLoss tells a backup that was deleted, because it could not be pinned, from a damaged one.
func (r *Repo) explainLoss(ctx context.Context, x *Index, err error) error {
	if status.Of(err) == status.Corrupt {
		if _, ferr := r.Find(ctx, x.Name()); status.Of(ferr) == status.NotFound {
			return status.Errorf(status.NotFound, "backup %s was deleted from %s while it was being restored: restore another one", x.Name(), r.b)
		}
	}
	return err
}

func (x *Index) errLost(off uint64, why error) error {
	return fmt.Errorf("backup %s cannot be restored at byte %d: %w", x.Name(), off, why)
}

// lose reports a range that cannot be restored.
func (s *restoreRun) lose(off, n uint64, why error) error {
	if s.Lost == nil {
		return s.x.errLost(off, why)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Lost(off, n)
	return nil
}

// copy reads the lists ahead of the pieces.
func (s *restoreRun) copy(ctx context.Context) error {
	chunks := slices.AppendSeq(slices.AppendSeq(slices.Collect(maps.Keys(s.x.Chunks)), maps.Keys(s.Known.Chunks)), maps.Keys(s.Changed))
	slices.Sort(chunks)
	s.copies, s.due = s.r.newPipeline(ctx, workers), s.r.newTimer(saveEvery)
	lists := s.r.newPipeline(ctx, workers)
	for _, c := range slices.Compact(chunks) {
		if uint64(c) >= s.From/ChunkBytes && (s.x.Chunks[c] != s.Known.Chunks[c] || s.Changed[c] != 0) && !lists.failed() {
			lists.startInOrder(func(listing context.Context) (func() error, error) {
				plan, err := s.planChunk(listing, c)
				return func() error { return s.copyChunk(ctx, c, plan) }, err
			})
		}
	}
	if err := lists.wait(); err != nil {
		s.copies.fail(err)
	}
	if err := s.copies.wait(); err != nil || s.Reached == nil {
		return err
	}
	return s.Reached(s.x.SizeBytes)
}

// restorePlan says what a chunk, or a part of one, should hold and what it does hold.
type restorePlan struct {
	want, have []piece
	unknown    uint64 // the MiBs of which have says nothing
	zero       uint64 // those of them that are known to be zeros
}

func (s *restoreRun) planChunk(ctx context.Context, c uint32) (plan restorePlan, err error) {
	if plan.want = s.x.lists[c]; plan.want == nil {
		plan.want, err = s.found.pieces(ctx, s.x, c)
	}
	if status.Of(err) == status.Corrupt {
		err = s.lose(uint64(c)*ChunkBytes, uint64(s.x.chunkBytes(c)), err)
	}
	switch plan.unknown = s.Changed[c]; {
	case err != nil:
	case s.Zero == nil && s.There != nil:
		for _, p := range plan.want {
			plan.unknown |= spanBit(p.off)
		}
	case s.Known.Chunks[c] == s.x.Chunks[c]:
		plan.have = plan.want
	case s.Known.Chunks[c] != "":
		if plan.have, err = s.r.pieces(ctx, s.Known, c); status.Of(err) == status.Corrupt || s.Known.packed() != s.x.packed() {
			plan.have, plan.unknown, err = nil, wholeChunk, nil
		}
	}
	plan.zero = knownZeros(s.There, s.x.SizeBytes, c, plan.unknown)
	return plan, err
}

func spanBit(off uint64) uint64 { return 1 << (off % ChunkBytes / PieceBytes) }

// copyChunk starts a copy for each range that one request can read.
func (s *restoreRun) copyChunk(ctx context.Context, c uint32, chunk restorePlan) error {
	window := uint64(PieceBytes)
	if s.x.packed() {
		window = batchBytes
	}
	for end := uint64(c)*ChunkBytes + window; end <= (uint64(c)+1)*ChunkBytes && !s.copies.failed(); end += window {
		begin := min(end, max(end-window, s.From-s.From%PieceBytes))
		plan := restorePlan{want: within(chunk.want, begin, end), have: within(chunk.have, begin, end), zero: chunk.zero}
		for off := begin; off < end; off += PieceBytes {
			plan.unknown |= chunk.unknown & spanBit(off)
		}
		isNew := len(plan.have) == 0 && plan.unknown == 0
		if isNew && len(plan.want) == 0 {
			continue
		}
		if isNew { // before the start, so that few copies are in flight when the cursor is due
			_ = s.r.throttle(s.copies.ctx, sizeOf(plan.want)) // wait reports it
		}
		s.copies.start(func(ctx context.Context) (err error) {
			if !isNew {
				if plan.want, err = s.differences(plan, begin, end); err != nil {
					return err
				}
				_ = s.r.throttle(ctx, sizeOf(plan.want)) // write reports it
			}
			return s.write(ctx, plan.want)
		})
		if err := s.saveCursor(ctx, end); err != nil {
			return err
		}
	}
	return context.Cause(s.copies.ctx)
}

func (s *restoreRun) saveCursor(ctx context.Context, off uint64) error {
	if s.Reached == nil || !s.due() {
		return nil
	}
	err := s.copies.wait()
	if s.copies = s.r.newPipeline(ctx, workers); err == nil {
		err = s.Reached(min(off, s.x.SizeBytes))
	}
	s.due = s.r.newTimer(saveEvery)
	return err
}

func (s *restoreRun) write(ctx context.Context, pieces []piece) error {
	lost, err := s.r.fetchAll(ctx, pieces, func(off uint64, data []byte) error {
		_, err := s.To.WriteAt(data, int64(off))
		s.Step(int64(len(data)))
		return err
	})
	_ = s.found.add(lost) // lose decides
	for _, p := range lost {
		if err == nil {
			err = s.lose(p.off, uint64(p.size), p.why)
		}
	}
	return err
}
