// This file copies the pieces of a snapshot into packs.

package backup

import (
	"cmp"
	"context"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"time"
)

// maxSaveInterval limits the work that an interrupted backup repeats.
const maxSaveInterval = time.Minute

// packedCopy is the part of a chunk that one round reads.
type packedCopy struct {
	chunk    uint32
	pieces   uint64
	zero     uint64 // the pieces that need not be read
	list     string // the chunk's new value in the index
	old, ref chunkRef
	stale    map[string]bool // packs whose pieces are written again
	load     func() error    // fills slots from the old list, once
	slots    []piece         // by position; those of zeros have no name
	changed  bool
}

// packRound writes packs until it is time to save the entry. Pieces are read and encoded concurrently,
// and stored in the order of their offsets. Rounds grow with the work that is done, because each ends
// with a partial pack and several requests.
func (b *backupRun) packRound(ctx context.Context) error {
	r, x := b.r, b.x
	due := r.newTimer(min(max(saveEvery, r.now().Sub(b.began)/4), maxSaveInterval))
	w := r.newPackWriter(ctx, x, b.alive)
	b.locker = nil // it does not know the new packs
	steps := r.newPipeline(w.uploads.ctx, workers)
	var copies []*packedCopy
	for _, c := range slices.Sorted(maps.Keys(x.Left.Read)) {
		cc, stop := b.newPackedCopy(steps.ctx, c), false
		for m := x.Left.Read[c]; m != 0 && !stop; m &= m - 1 {
			p := bits.TrailingZeros64(m)
			cc.pieces |= 1 << p
			if cc.zero&(1<<p) == 0 {
				_ = r.throttle(steps.ctx, PieceBytes) // wait reports it
			}
			steps.startInOrder(func(context.Context) (func() error, error) {
				return b.encodeSpan(w, cc, uint64(c)*ChunkBytes+uint64(p)*PieceBytes)
			})
			stop = due() || steps.failed()
		}
		steps.startInOrder(func(context.Context) (func() error, error) {
			return func() error { cc.writeList(w); return nil }, nil
		})
		if copies = append(copies, cc); stop {
			break
		}
	}
	if err := w.finish(steps.wait()); err != nil {
		return err
	}
	for _, cc := range copies {
		cc.resolve(w.sizes)
		x.recordCopy(cc)
	}
	return nil
}

func (b *backupRun) newPackedCopy(ctx context.Context, c uint32) *packedCopy {
	cc := &packedCopy{chunk: c, old: b.x.ref(c)}
	if b.base == nil { // all data is dirty; the other pieces are listed only because a similar backup has data there
		cc.zero = ^b.dirty[c]
	}
	cc.zero |= knownZeros(b.from, b.x.SizeBytes, c, b.x.Left.Read[c]&^cc.zero)
	cc.stale = cc.old.stalePacks(b.sparse)
	cc.changed = cc.stale[cc.old.list().pack]
	cc.load = sync.OnceValue(func() error {
		pieces, err := b.found.pieces(ctx, b.x, c)
		cc.slots = make([]piece, packedChunkPieces)
		for _, p := range pieces {
			*cc.slot(p.off) = p
		}
		return err
	})
	return cc
}

func (cc *packedCopy) slot(off uint64) *piece { return &cc.slots[off%ChunkBytes/packedPieceBytes] }

// encodeSpan reads the MiB at off, and returns a function that stores those of its pieces that differ.
func (b *backupRun) encodeSpan(w *packWriter, cc *packedCopy, off uint64) (store func() error, err error) {
	if err := cc.load(); err != nil {
		return nil, err
	}
	var fresh []piece
	out := buffers.Get().(*buffer)
	stored, read := out[:0], 0
	err = b.withSpan(off, cc.zero&spanBit(off) != 0, func(span []byte) error {
		read = len(span)
		return withBuffer(func(scratch []byte) error {
			for at := 0; at < PieceBytes; at += packedPieceBytes {
				data := span[min(at, read):min(at+packedPieceBytes, read)]
				p := piece{off: off + uint64(at)}
				if !isZero(data) {
					p.name, p.size = b.r.nameOf(data), uint32(len(data))
				}
				if old := cc.slot(p.off); old.name == p.name && !cc.stale[old.pack] {
					continue
				}
				if before := len(stored); p.name != "" {
					stored = b.r.appendPiece(stored, scratch, p.name, data)
					p.stored = uint32(len(stored) - before)
				}
				fresh = append(fresh, p)
			}
			return nil
		})
	})
	return func() error {
		defer buffers.Put(out)
		written, rest := 0, stored
		for _, p := range fresh {
			if p.name != "" {
				p.pack, p.at = w.add(rest[:p.stored])
			}
			*cc.slot(p.off), cc.changed = p, true
			written, rest = written+int(p.size), rest[p.stored:]
		}
		b.count(read, written, len(stored))
		return nil
	}, err
}

// writeList stores the chunk's new list, if it needs one.
func (cc *packedCopy) writeList(w *packWriter) {
	pieces := slices.DeleteFunc(cc.slots, func(p piece) bool { return p.name == "" })
	if cc.slots = nil; !cc.changed {
		cc.ref = cc.old
	} else if len(pieces) > 0 {
		raw, ref := encodePackedList(pieces)
		ref.hash = w.r.nameOf(raw)
		stored := w.r.appendPiece(nil, nil, ref.hash, raw)
		in := packUse{used: uint32(len(stored))}
		in.name, ref.at = w.add(stored)
		ref.packs = append(ref.packs, in)
		cc.ref = ref
	}
}

// resolve completes the chunk's reference, once the sizes of the new packs are known.
func (cc *packedCopy) resolve(sizes map[string]uint32) {
	for _, p := range cc.old.packs {
		sizes[p.name] = p.size
	}
	for i, p := range cc.ref.packs {
		cc.ref.packs[i].size = sizes[p.name]
	}
	if cc.ref.hash != "" {
		cc.list = cc.ref.String()
	}
}

// maxChunkPacks limits the packs over which a chunk is spread, and so the requests that read it.
const maxChunkPacks = 64

// stalePacks returns the packs that a chunk should leave: the sparse ones, and if it is spread too
// widely, the half of which it uses least.
func (ref chunkRef) stalePacks(sparse map[string]bool) map[string]bool {
	stale := map[string]bool{}
	if n := len(ref.packs) - 1; n > maxChunkPacks {
		byUse := slices.SortedStableFunc(slices.Values(ref.packs[:n]), func(a, b packUse) int { return cmp.Compare(a.used, b.used) })
		for _, p := range byUse[:n-maxChunkPacks/2] {
			stale[p.name] = true
		}
	}
	for _, p := range ref.packs {
		if sparse[p.name] {
			stale[p.name] = true
		}
	}
	return stale
}

// sparsePacks returns the packs of which a backup uses less than half, if they waste more than a tenth
// of its size. Otherwise each small backup would write its predecessor's pieces again.
func (x *Index) sparsePacks() map[string]bool {
	sparse, used, wasted := map[string]bool{}, uint64(0), uint64(0)
	for name, p := range x.packs() {
		if used += uint64(p.used); p.used < p.size/2 {
			sparse[name] = true
			wasted += uint64(p.size - p.used)
		}
	}
	if wasted <= max(used/10, PieceBytes) {
		return nil
	}
	return sparse
}

// maxSharedVolumes limits the volumes whose packs a backup uses, because it needs a listing for each. Clones pass
// packs on, and each may add some.
const maxSharedVolumes = 8

// scatteredPacks returns the packs of the volumes of which a backup uses least, if it depends on too many.
func (x *Index) scatteredPacks() map[string]bool {
	packs, used, scattered := x.packs(), map[string]uint64{}, map[string]bool{}
	for name, p := range packs {
		used[name[:volumeTagLength]] += uint64(p.used)
	}
	if len(used) > maxSharedVolumes {
		mostUsed := slices.SortedFunc(maps.Keys(used), func(a, b string) int { return cmp.Or(cmp.Compare(used[b], used[a]), cmp.Compare(a, b)) })
		for name := range packs {
			scattered[name] = !slices.Contains(mostUsed[:maxSharedVolumes/2], name[:volumeTagLength])
		}
	}
	return scattered
}

// planCompaction plans to read the pieces in stale packs from the snapshot again. Packs are never
// rewritten: they are deleted when the last backup that uses them has expired.
func (b *backupRun) planCompaction(ctx context.Context) error {
	x, g := b.x, b.r.newGroup(ctx)
	b.sparse = x.scatteredPacks()
	maps.Copy(b.sparse, x.sparsePacks())
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		if stale := x.ref(c).stalePacks(b.sparse); len(stale) > 0 {
			g.Start(func(ctx context.Context) error {
				pieces, err := b.found.pieces(ctx, x, c)
				b.mu.Lock()
				defer b.mu.Unlock()
				for i, p := range pieces {
					if stale[p.pack] || i == 0 { // for the list's sake
						x.Left.Read.Add(p.off, 1)
					}
				}
				b.step(0)
				return err
			})
		}
	}
	return g.Wait()
}
