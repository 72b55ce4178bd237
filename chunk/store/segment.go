// This file implements the life cycle of segments.

package store

import (
	"errors"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// segState is a segment's place in its life cycle:
//
//	free → open → closed → leaving (freed in the log) → free
//	free → index → leaving (unused by a checkpoint) → free
//
// The last step happens once the record is durable, no read is in flight and the bytes are
// discarded.
type segState uint8

const (
	segFree segState = iota
	segOpen
	segClosed
	segLeaving
	segIndex // part of the index area
)

// segment is one fixed-size part of the log. 0 ≤ written ≤ tail ≤ segBlocks. live
// counts its live data blocks. marks counts the blocks whose newest record is a tombstone, hole or
// poison mark in this segment.
type segment struct {
	n       uint32
	state   segState
	opening uint32
	gen     uint64 // LSN of its first batch; 0 unless it is part of the log
	last    uint64 // LSN of its last batch, once closed
	tail    uint32 // blocks assigned to batches
	written uint32 // blocks written to the disk
	live    uint32
	saved   uint32   // bytes, by the compressed blocks in live
	untried uint32   // at least the blocks in live that the compressor has yet to try
	numbers uint32   // compressed blocks, while it is open
	bitmap  []uint64 // of the blocks in live: a bit for each disk block, then one for each number; nil or short for zeros
	starts  []uint16 // of some batches, ascending; nil if an earlier opening wrote the segment
	marks   uint64
	// markRecords is the number of records that originally held those marks.
	markRecords uint32
	score       float64 // from the last scan for compaction victims

	area     *areaUse     // set in the state segIndex
	pins     atomic.Int32 // reads in flight
	badSpan  atomic.Bool  // a read of several runs has failed, so the sectors between runs are avoided
	retry    backoff      // of compaction, if it could not read all of it
	used     bool         // free, and not discarded since it was written
	stale    bool         // during recovery: not part of the log, but not empty
	wasIndex bool         // during recovery: it begins like an index segment
	junk     bool         // during recovery: stale, and no batch of this store was found in it
}

// segOf returns the segment of a location.
func (s *Store) segOf(loc uint64) *segment {
	return (*s.segTable.Load())[(inSegment(loc)-logStart)/uint64(s.super.segBlocks)]
}

// base returns the first block of a segment.
func (s *Store) base(g *segment) uint64 { return s.super.segmentStart(g.n) }

// locate returns the disk block that is block at of a segment.
func (s *Store) locate(g *segment, at uint32) uint64 { return s.base(g) + uint64(at) }

func offset[N int | uint32 | uint64](block N) int64 { return int64(block) * blockBytes }

// roomFor reports whether appending n data blocks leaves reserve segments free. If fewer are free,
// the rest of the open segment is not available either, because it was taken from the reserve by an
// operation entitled to it.
func (s *Store) roomFor(n uint32, reserve int) bool {
	if s.open != nil && s.super.segBlocks-s.open.tail >= n+n/64+2 {
		return len(s.free) >= reserve
	}
	usable := s.super.segBlocks - s.headBlocks() - 1
	usable -= usable / 60
	return len(s.free)-int((n+usable-1)/usable) >= reserve
}

// headBlocks returns a slight overestimate of the current size of a segment head.
func (s *Store) headBlocks() uint32 {
	return headBlocksFor(len(s.segs) + len(s.vols) + s.layerEntries() + len(s.drops) + len(s.back) + len(s.gaps))
}

func headBlocksFor(entries int) uint32 {
	const perBatch = (batchRoom - recordFixed) / tableEntry
	return uint32(entries/perBatch + 4)
}

// releaseDead frees closed segments that have no live content. It logs a free record. One sync
// makes that record and the superseding data durable, a second one the durable mark that covers
// them, and only then are the bytes discarded. It must be called between requests, with s.mu held.
func (s *Store) releaseDead() error {
	var gone []*segment
	for len(s.dead) > 0 && s.roomFor(0, 1) {
		g := s.dead[0]
		s.dead = s.dead[1:]
		if g.state != segClosed || g.live != 0 || g.marks != 0 {
			continue // listed twice
		}
		r := record{kind: kindFree, block: g.n, version: g.gen}
		if _, err := s.append(&r, 0); err != nil {
			return err
		}
		g.state = segLeaving
		gone = append(gone, g)
	}
	if len(gone) > 0 {
		s.whenDurable(func(out *outbox) { s.discardMarked(gone, out) })
	}
	return nil
}

// discardMarked discards segments once a durable batch states that their free record is durable.
// Without that mark, recovery would mistake their LSNs for a gap in the tail that it must verify,
// and would cut the log there.
func (s *Store) discardMarked(gone []*segment, out *outbox) {
	if err := s.makeRoom(batchRoom, 0); err != nil {
		s.fail(err, out)
		return
	}
	s.whenDurable(func(out *outbox) { s.discard(gone, out) })
}

// discard makes freed segments available. Those with reads in flight wait for the next step.
func (s *Store) discard(gone []*segment, out *outbox) {
	for _, g := range gone {
		if g.pins.Load() > 0 || s.closed {
			s.pinned = append(s.pinned, g)
		} else if surplus := s.restockWith(g); surplus != nil {
			surplus.state = segLeaving
			s.discards++
			out.ops = append(out.ops, s.discardOp(surplus))
		}
	}
}

// restockWith adds a freed segment to the stock, and returns a segment that is not needed, or nil.
//
// Freed segments are used first, because a file system, and a thin disk below it, write much faster to
// blocks that were written before. They displace new ones only up to the size of the live data, so that
// deleted data does not linger in an empty store.
func (s *Store) restockWith(g *segment) (surplus *segment) {
	if last := len(s.free) - 1; last+1 >= max(s.neededStock(), s.savedStock()+1) { // that counts g as allocated
		used := slices.IndexFunc(s.free, func(f *segment) bool { return !f.used })
		if used < 0 || uint64(used+1)*uint64(s.super.segBlocks) > s.live {
			return g
		}
		surplus, s.free = s.free[last], s.free[:last]
	}
	s.freed(g, &s.free)
	g.used, s.free = true, slices.Insert(s.free[:len(s.free)-1], 0, g)
	return surplus
}

// freed marks a segment as free and appends it to list.
func (s *Store) freed(g *segment, list *[]*segment) {
	g.state, g.gen, g.tail, g.written, g.bitmap, g.starts, g.used = segFree, 0, 0, 0, nil, nil, false
	g.untried, g.numbers = 0, 0
	g.badSpan.Store(false)
	*list = append(*list, g)
	s.compact.blocked = false
}

func (s *Store) discardOp(g *segment) *disk.Op {
	op := &disk.Op{Kind: disk.Discard, Off: offset(s.base(g)), Len: offset(s.super.segBlocks)}
	op.Done = func(err error) {
		var out outbox
		s.mu.Lock()
		s.discards--
		if err != nil && !errors.Is(err, syscall.EOPNOTSUPP) { // without discard support, the disk just is not thin
			s.fail(status.Errorf(status.IO, "discard on the disk: %w", err), &out)
		}
		s.freed(g, &s.unallocated)
		s.proceed(&out)
		s.unlock(&out)
	}
	return op
}
