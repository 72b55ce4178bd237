// This file creates backups.

package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"math/bits"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// backupRun is one call of Create. It works in rounds of about saveEvery. Between rounds nothing is
// in flight, and the entry is saved.
type backupRun struct {
	r         *Repo
	x         *Index
	from      io.ReaderAt
	step      func(int64)
	condemned condemned
	now       int64 // the storage's time before this round; only in an immutable repository
	trusted   bool  // the last round has locked objects without reading them

	mu sync.Mutex // guards x and step during a round
}

// Create completes backup x, which Begin has recorded. It reads the dirty pieces from the snapshot
// and takes all others from base, or treats them as zeros if base is nil. It continues where an
// earlier call or attempt has stopped. step receives the number of bytes processed, and 0 for other
// progress. If from has a method Unchanged(context.Context) error, the backup is published only if
// that succeeds after the last read.
func (r *Repo) Create(ctx context.Context, x, base *Index, dirty Dirty, from io.ReaderAt, step func(int64)) error {
	b := &backupRun{r: r, x: x, from: from, step: step, condemned: condemned{}}
	if r.Format() == CurrentFormat {
		if complete, err := b.resume(ctx); err != nil || complete {
			return err
		}
	}
	if x.Left == nil {
		if err := b.plan(ctx, base, dirty); err != nil {
			return err
		}
	}
	step(max(0, dirty.Bytes()-x.Left.Read.Bytes()))
	for first := true; ; first = false {
		if err := b.prepareRound(ctx); err != nil {
			return err
		}
		round := b.copyRound
		if len(x.Left.Read) == 0 {
			if round = b.lockRound; len(x.Left.Lock) == 0 {
				return b.publish(ctx)
			}
		}
		if !first || len(b.condemned) > 0 { // a sweep may be waiting
			if err := r.putIndex(ctx, stateRunning, x); err != nil {
				return err
			}
		}
		if err := round(ctx); err != nil {
			return err
		}
	}
}

// takeProgress replaces the work that x has done with that of another attempt.
func (x *Index) takeProgress(from *Index) {
	x.Chunks, x.Done, x.Left, x.Avoids = from.Chunks, from.Done, from.Left, from.Avoids
	x.Read, x.Written, x.Stored, x.LockedUntilUnix = from.Read, from.Written, from.Stored, from.LockedUntilUnix
	if x.Chunks == nil {
		x.Chunks = map[uint32]string{}
	}
}

// resume takes over the progress of the highest attempt that has made any. Sweeps have respected that
// attempt's files, but not those of the attempts below it. It reports whether this attempt is
// complete already.
func (b *backupRun) resume(ctx context.Context) (complete bool, err error) {
	r, x := b.r, b.x
	if err := b.condemned.load(ctx, r); err != nil { // first, so that no sweep begins and ends unseen
		return false, err
	}
	a, err := r.attemptsOf(ctx, x.Volume, x.ID)
	if err = cmp.Or(err, r.checkRecord(ctx)); err != nil {
		return false, err
	}
	complete = a.top() == x.file(stateComplete)
	if !complete && a.top() != x.file(stateRunning) {
		return false, r.errOutranked(x, a.top())
	}
	x.takeProgress(&Index{})
	for _, f := range a {
		if f.state == stateDropped {
			break
		}
		was, err := r.getIndex(ctx, f.path())
		if kind := status.Of(err); !complete && (kind == status.NotFound || kind == status.Corrupt) {
			break
		}
		if err != nil {
			return false, err
		}
		if complete {
			*x = *was
			return true, nil
		}
		if f.state == stateComplete {
			was.Left = &Work{Read: Dirty{}, Lock: map[uint32]bool{}, SafeUntilUnix: was.LockedUntilUnix}
		}
		if was.Left != nil || len(was.Done) > 0 {
			if x.sameSource(was) {
				x.takeProgress(was)
				return false, b.confirmLocks(ctx)
			}
			break
		}
	}
	return false, nil
}

// sameSource reports whether two attempts copy the same data in the same way. The content of a
// document may differ between attempts.
func (x *Index) sameSource(y *Index) bool {
	return x.VolumeID == y.VolumeID && x.CutUnixNs == y.CutUnixNs && x.Restores == y.Restores && x.SizeBytes == y.SizeBytes && x.Base == y.Base && x.Rewrite == y.Rewrite && !isDocument(x.Volume)
}

// plan starts x as a copy of base in which the dirty pieces are yet to be read. It keeps the chunks
// that an earlier release has finished.
func (b *backupRun) plan(ctx context.Context, base *Index, dirty Dirty) error {
	x, read := b.x, Dirty{}
	maps.Copy(read, dirty)
	maps.DeleteFunc(x.Chunks, func(c uint32, _ string) bool { return !x.Done[c] })
	x.Avoids, x.LockedUntilUnix = nil, 0
	if base != nil {
		usable, err := b.canShare(ctx, base)
		if err != nil {
			return err
		}
		if end := min(base.SizeBytes, x.SizeBytes); base.SizeBytes != x.SizeBytes {
			read.Add(end, min(1, end%PieceBytes)) // a piece that spans either size changes
			if base.Chunks[uint32(end/ChunkBytes)] != "" && end == x.SizeBytes {
				read.Add(end, -end%ChunkBytes) // pieces beyond a smaller size are dropped
			}
		}
		for c, list := range base.Chunks {
			switch {
			case x.Done[c] || uint64(c)*ChunkBytes >= x.SizeBytes:
			case usable:
				x.Chunks[c] = list
			default:
				read[c] = wholeChunk
			}
		}
		if usable && len(x.Done) == 0 {
			x.Avoids = base.Avoids
			if x.LockedUntilUnix, err = b.r.confirmedDate(ctx, base); err != nil {
				return err
			}
		}
	}
	maps.DeleteFunc(read, func(c uint32, m uint64) bool { return m == 0 || x.Done[c] || uint64(c)*ChunkBytes >= x.SizeBytes })
	x.Left = &Work{Read: read, Lock: map[uint32]bool{}, SafeUntilUnix: x.LockedUntilUnix}
	return nil
}

// canShare reports whether the backup may use the objects of its base. If the base has expired, they
// may be gone, and its chunks are read from the snapshot instead.
func (b *backupRun) canShare(ctx context.Context, base *Index) (bool, error) {
	if b.x.Rewrite || b.r.Format() < CurrentFormat {
		return !b.x.Rewrite, nil
	}
	a, err := b.r.attemptsOf(ctx, base.Volume, base.ID)
	return a.top() == base.file(stateComplete), err
}

// prepareRound checks that the backup may go on, and adds the work that sweeps and the passing of time
// have caused.
func (b *backupRun) prepareRound(ctx context.Context) error {
	r, x := b.r, b.x
	if r.Format() < CurrentFormat {
		return r.checkRecord(ctx)
	}
	if _, err := b.checkCounts(ctx, stateRunning); err != nil {
		return err
	}
	if x.Task != 0 {
		if err := r.checkNotConverting(ctx); err != nil {
			return err
		}
	}
	if err := b.avoidCondemned(ctx); err != nil {
		return err
	}
	return b.chooseDate(ctx)
}

// checkCounts fails unless this attempt's file is the highest, in the repository that was opened.
func (b *backupRun) checkCounts(ctx context.Context, state fileState) (attempts, error) {
	a, err := b.r.attemptsOf(ctx, b.x.Volume, b.x.ID)
	if err = cmp.Or(err, b.r.checkRecord(ctx)); err == nil && a.top() != b.x.file(state) {
		err = b.r.errOutranked(b.x, a.top())
	}
	return a, err
}

// readAgain plans to read pieces of a chunk from the snapshot, although they are backed up.
func (b *backupRun) readAgain(c uint32, pieces uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if pieces == wholeChunk { // its list may be gone
		delete(b.x.Chunks, c)
	}
	if pieces != 0 {
		b.x.Left.Read[c] |= pieces
		delete(b.x.Done, c)
	}
}

// listOf reads the list that the backup has for a chunk so far.
func (b *backupRun) listOf(ctx context.Context, c uint32) ([]string, error) {
	b.mu.Lock()
	only := &Index{Chunks: map[uint32]string{c: b.x.Chunks[c]}}
	b.mu.Unlock()
	names, err := b.r.list(ctx, only, c)
	if status.Of(err) == status.Corrupt && b.x.Base != "" {
		err = fmt.Errorf("cannot use backup %s@%s as the base of an incremental backup: %w; use `--full` to make a full backup", b.x.Volume, b.x.Base, err)
	}
	return names, err
}

// chunkCopy is the part of a chunk that one round reads.
type chunkCopy struct {
	chunk  uint32
	pieces uint64
	names  [ChunkPieces]string
	list   string // the name of the chunk's new list
}

// copyRound stores pieces until it is time to save the entry, and then the lists of their chunks.
func (b *backupRun) copyRound(ctx context.Context) error {
	x, chunks := b.x, slices.Sorted(maps.Keys(b.x.Left.Read))
	w := &objectWriter{r: b.r, condemned: b.condemned, rewrite: x.Rewrite, check: x.Base == "", lockUntil: x.LockedUntilUnix}
	copies := map[uint32]*chunkCopy{}
	job := b.r.newJob(chunks)
	job.Next = func(off int64) int64 {
		return nextMarked(chunks, off, func(i int) uint64 { return x.Left.Read[chunks[i]] })
	}
	job.Copy = func(ctx context.Context, off, _ int64) error {
		name, err := b.copyPiece(ctx, w, uint64(off))
		c, p := uint32(off/ChunkBytes), off%ChunkBytes/PieceBytes
		b.mu.Lock()
		defer b.mu.Unlock()
		if copies[c] == nil {
			copies[c] = &chunkCopy{chunk: c}
		}
		copies[c].pieces |= 1 << p
		copies[c].names[p] = name
		return err
	}
	job.Flush = func() error { return b.updateLists(ctx, w, copies) }
	job.Commit = func(int64) error {
		for _, cc := range copies {
			x.recordCopy(cc)
		}
		maps.DeleteFunc(x.Left.Read, func(_ uint32, pieces uint64) bool { return pieces == 0 })
		return nil
	}
	_, err := job.Round(ctx)
	return err
}

func (b *backupRun) updateLists(ctx context.Context, w *objectWriter, copies map[uint32]*chunkCopy) error {
	g := b.r.newGroup(ctx)
	for _, c := range slices.Sorted(maps.Keys(copies)) {
		g.Start(func(ctx context.Context) (err error) {
			copies[c].list, err = b.updateList(ctx, w, copies[c])
			return err
		})
	}
	return g.Wait()
}

func (x *Index) recordCopy(cc *chunkCopy) {
	c, list := cc.chunk, cc.list
	if delete(x.Chunks, c); list != "" {
		x.Chunks[c] = list
	}
	if x.Left.Read[c] &^= cc.pieces; x.Left.Read[c] == 0 {
		if x.Done == nil {
			x.Done = map[uint32]bool{}
		}
		x.Done[c] = true
	}
}

// copyPiece stores the piece at off and returns its name, or "" if it is all zeros.
func (b *backupRun) copyPiece(ctx context.Context, w *objectWriter, off uint64) (name string, err error) {
	x, stored := b.x, 0
	size := min(PieceBytes, x.SizeBytes-min(off, x.SizeBytes))
	if size > 0 {
		err = withBuffer(func(buf []byte) error {
			n, err := b.from.ReadAt(buf[:size], int64(off))
			if uint64(n) < size || err != nil && err != io.EOF {
				return fmt.Errorf("snapshot %s of volume %s cannot be read at byte %d: %w", x.Snapshot, x.Volume, off, cmp.Or(err, io.ErrUnexpectedEOF))
			}
			if bytes.Equal(buf[:size], zeros[:size]) {
				return nil
			}
			name, stored, err = w.put(ctx, buf[:size])
			return err
		})
	}
	if err != nil {
		return "", err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if x.Read += size; stored > 0 {
		x.Written += size
		x.Stored += uint64(stored)
	}
	b.step(PieceBytes)
	return name, nil
}

var zeros [PieceBytes]byte

// updateList writes a chunk's list with the pieces that were read, and returns its name.
func (b *backupRun) updateList(ctx context.Context, w *objectWriter, cc *chunkCopy) (string, error) {
	if cc.pieces != wholeChunk {
		old, err := b.listOf(ctx, cc.chunk)
		if err != nil {
			return "", err
		}
		for m := ^cc.pieces; m != 0; m &= m - 1 {
			p := bits.TrailingZeros64(m)
			cc.names[p] = old[p]
		}
	}
	return w.putList(ctx, cc.names[:])
}

// publish writes the index of the complete backup, and removes the entry.
func (b *backupRun) publish(ctx context.Context) error {
	r, x := b.r, b.x
	if err := r.secureDependencies(ctx, x, x.LockedUntilUnix, b.now, b.step); err != nil {
		return err
	}
	if source, ok := b.from.(interface{ Unchanged(context.Context) error }); ok {
		if err := source.Unchanged(ctx); err != nil {
			return err
		}
	}
	full := *x
	full.Done, full.Left = nil, nil
	if err := r.putIndex(ctx, stateComplete, &full); err != nil {
		return err
	}
	*x = full
	if r.Format() == CurrentFormat {
		a, err := b.checkCounts(ctx, stateComplete)
		if err == nil {
			err = r.removeOutranked(ctx, a)
		}
		if err != nil {
			return err
		}
	}
	return r.remove(ctx, x.file(stateRunning).path())
}
