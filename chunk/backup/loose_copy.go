// This file copies the pieces of a snapshot into a repository of format 1, 2 or 3.

package backup

import (
	"cmp"
	"context"
	"maps"
	"math/bits"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// planLoose starts x as a copy of base in which the dirty pieces are yet to be read. It keeps the chunks
// that an earlier release has finished.
func (b *backupRun) planLoose(ctx context.Context) error {
	x, base, read, from := b.x, b.base, Dirty{}, ""
	maps.Copy(read, b.dirty)
	maps.DeleteFunc(x.Chunks, func(c uint32, _ string) bool { return !x.Done[c] })
	x.Avoids, x.LockedUntilUnix = nil, 0
	if base != nil {
		usable, err := b.canShare(ctx, base)
		if err != nil {
			return err
		}
		if read.addResized(base, x.SizeBytes); usable {
			from = base.Name()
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
	x.Left = &Work{Read: read, Lock: map[uint32]bool{}, SafeUntilUnix: x.LockedUntilUnix, From: from}
	return b.checkSample(ctx)
}

// sampledChunks is the number of its base's chunks that a backup checks. All would take a listing of the repository.
const sampledChunks = 8

// checkSample notices a repository that has lost much of its data, as to a lifecycle rule.
func (b *backupRun) checkSample(ctx context.Context) error {
	chunks, g := slices.Sorted(maps.Keys(b.x.Chunks)), b.r.newGroup(ctx)
	for i := 0; i < len(chunks); i += (len(chunks) + sampledChunks - 1) / sampledChunks {
		g.Start(func(ctx context.Context) error {
			pieces, err := b.found.pieces(ctx, b.x, chunks[i])
			if len(pieces) == 0 {
				return err
			}
			lost, err := b.r.readLoose(ctx, b.r.samplePiece(pieces), discard)
			return cmp.Or(err, b.found.add(lost))
		})
	}
	return g.Wait()
}

// canShare reports whether the backup may use the objects of its base. If the base has expired, they
// may be gone, and its chunks are read from the snapshot instead.
func (b *backupRun) canShare(ctx context.Context, base *Index) (bool, error) {
	if usable := !b.x.Rewrite && !b.independent && base.Damage == "" && !base.packed(); !usable || b.r.Format() < attemptFormat {
		return usable, nil
	}
	a, err := b.r.attemptsOf(ctx, base.Volume, base.ID)
	return a.top() == base.file(stateComplete), err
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
	if status.Of(err) == status.Corrupt {
		err = b.found.add([]lostPiece{{piece: only.list(c), why: err}})
	}
	return names, err
}

type looseCopy struct {
	chunkCopy
	names [ChunkPieces]string
}

// copyLooseRound stores pieces until it is time to save the entry, and then the lists of their chunks.
// An object is read before it is reused.
func (b *backupRun) copyLooseRound(ctx context.Context) error {
	r, x, due := b.r, b.x, b.r.newTimer(saveEvery)
	w := &objectWriter{r: r, condemned: b.condemned, rewrite: x.Rewrite, check: true, lockUntil: x.LockedUntilUnix}
	var copies []*looseCopy
	steps := r.newPipeline(ctx, workers)
	for _, c := range slices.Sorted(maps.Keys(x.Left.Read)) {
		cc, stop := &looseCopy{chunkCopy: chunkCopy{chunk: c}}, false
		for m := x.Left.Read[c]; m != 0 && !stop; m &= m - 1 {
			p := bits.TrailingZeros64(m)
			cc.pieces |= 1 << p
			_ = r.throttle(steps.ctx, PieceBytes) // wait reports it
			steps.start(func(ctx context.Context) (err error) {
				cc.names[p], err = b.copyPiece(ctx, w, uint64(c)*ChunkBytes+uint64(p)*PieceBytes)
				return err
			})
			stop = due() || steps.failed()
		}
		if copies = append(copies, cc); stop {
			break
		}
	}
	if err := steps.wait(); err != nil {
		return err
	}
	return b.updateLists(ctx, w, copies)
}

// copyPiece stores the piece at off and returns its name, or "" if it is all zeros.
func (b *backupRun) copyPiece(ctx context.Context, w *objectWriter, off uint64) (name string, err error) {
	err = b.withSpan(off, func(data []byte) (err error) {
		stored := 0
		if !isZero(data) {
			name, stored, err = w.put(ctx, data)
		}
		if err == nil {
			b.count(len(data), min(stored, 1)*len(data), stored)
		}
		return err
	})
	return name, err
}

func (b *backupRun) updateLists(ctx context.Context, w *objectWriter, copies []*looseCopy) error {
	g := b.r.newGroup(ctx)
	for _, cc := range copies {
		g.Start(func(ctx context.Context) (err error) {
			cc.list, err = b.updateList(ctx, w, cc)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for _, cc := range copies {
		b.x.recordCopy(&cc.chunkCopy)
	}
	return nil
}

// updateList writes a chunk's list with the pieces that were read, and returns its name.
func (b *backupRun) updateList(ctx context.Context, w *objectWriter, cc *looseCopy) (string, error) {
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

// convertLoose gives y the encrypted chunks of x. The maps have the new name of each object that is copied.
func (c *Conversion) convertLoose(ctx context.Context, x, y *Index, lists, pieces map[string]string, step func(int64)) (err error) {
	for _, chunk := range slices.Sorted(maps.Keys(x.Chunks)) {
		old := x.Chunks[chunk]
		if lists[old] == "" {
			if lists[old], err = c.copyChunk(ctx, x, chunk, pieces); err != nil {
				return err
			}
		}
		y.Chunks[chunk] = lists[old]
		step(x.chunkBytes(chunk))
	}
	return nil
}

// copyChunk encrypts the pieces of a chunk that have not been copied yet, then writes the chunk's
// list.
func (c *Conversion) copyChunk(ctx context.Context, x *Index, chunk uint32, pieces map[string]string) (string, error) {
	names, err := c.Plain.list(ctx, x, chunk)
	if err != nil {
		return "", err
	}
	var mu sync.Mutex // guards pieces
	w := &objectWriter{r: c.Encrypted}
	err = c.Plain.forEachPiece(ctx, nonZeroPieces(names), func(ctx context.Context, p int) error {
		mu.Lock()
		name, ok := pieces[names[p]]
		mu.Unlock()
		if !ok {
			data, err := c.Plain.object(ctx, names[p], nil)
			if err != nil {
				return err
			}
			if name, _, err = w.put(ctx, data); err != nil {
				return err
			}
		}
		mu.Lock()
		defer mu.Unlock()
		pieces[names[p]] = name
		names[p] = name // each goroutine writes its own element
		return nil
	})
	if err != nil {
		return "", err
	}
	return w.putList(ctx, names)
}
