package store

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// This file implements log compaction, one segment at a time:
//
//  1. Pick the closed segment with the best ratio of space freed to data moved.
//  2. Read a window of it with one disk operation, and verify its live blocks. Dead stretches are skipped.
//  3. Append the blocks that the index still points to, with their versions and checksums.
//     This makes their old locations dead.
//  4. Once the copies are written, continue with the next window. After the last one nothing
//     points to the segment, and releaseDead frees it.
//
// A block with a wrong checksum is copied unchanged (flagBad), once the disk has confirmed that content
// (reread.go). It stays unreadable until a good replica replaces it. A segment that cannot be read
// completely is tried again later (backoff.go). After about half a minute, a window that fails is read
// block by block. Only an unreadable block that is live then keeps the segment in use, until it is repaired.

// maxPostponed limits the space beyond narrowBlocks that a store takes while it postpones compaction, in blocks.
const maxPostponed = 2 << 30 / blockBytes

var (
	errNoRoom      = errors.New("no free space for compaction")
	errUnconfirmed = errors.New("a checksum is wrong, in data that was read only once")
)

type compaction struct {
	walk
	reading bool
	once    bool       // the window's read is not confirmed
	doubts  bool       // the next one must be
	blocked bool       // no space to copy to or a failed read, until a segment is freed or the next tick
	idle    bool       // compaction would free nothing; reset by any change
	list    []*segment // the next victims, best first, ≤ shortlist
	deaths  uint64     // blocks that became dead since the list was built
	barren  bool       // the last scan found nothing worth moving
	tight   bool       // the last scan sought the emptiest segments, as few are free
	wide    bool       // the store uses over 1.5 times the space of its live data
	budget  int        // blocks that may be read before the next tick, unless space is low
	pacer   pacer

	// These describe the window, and belong to its read while that is in flight.
	intact     [windowBlocks]bool
	unreadable []uint64          // disk blocks of the window; buf has zeros in their place
	compressed []compressedBlock // that are about to be moved
}

// low reports whether free segments are running out. Every request then drives compaction, not only
// the ticks.
func (s *Store) low() bool {
	return s.freeSegments() <= max(reserveWrites+2, len(s.segs)/40)
}

// paced reports whether compaction should spare guests' commits. It must not if it has to keep up with
// their writes.
func (c *compaction) paced() bool {
	s := c.s
	return s.guestsCommit() && s.defrag.quiet > 0 && len(s.waiting) == 0 && s.freeSegments() > reserveWrites
}

// postponed reports whether compaction should wait until a store's writes pause. More of the blocks are dead by
// then. The wait is bounded in space, because a thin store takes that from its file system.
func (c *compaction) postponed() bool {
	s := c.s
	if !s.defrag.writing || s.low() || s.starved || s.freeSegments() < len(s.segs)/4*3 || s.tooManyDrops() {
		return false
	}
	size := uint64(s.super.segBlocks)
	return uint64(len(s.segs)-s.freeSegments())*size <= s.narrowBlocks()+min(uint64(len(s.segs))*size/16, maxPostponed)
}

// narrowBlocks returns the space up to which only segments that are mostly dead are worth compacting.
func (s *Store) narrowBlocks() uint64 { return s.occupied()*3/2 + 4*uint64(s.super.segBlocks) }

// step makes progress if it can. Unless space is low, it reads one large window's worth per tick.
func (c *compaction) step(out *outbox, tick bool) error {
	s := c.s
	if tick {
		c.budget = windowBlocks
	}
	if c.reading || s.closed || !s.low() && (c.budget <= 0 || s.defrag.defersCompaction(s)) {
		return nil
	}
	if c.victim != nil && c.victim.state != segClosed {
		c.end() // all of its blocks were overwritten meanwhile
	}
	if c.blocked = c.blocked && !tick; c.postponed() {
		return nil
	}
	if c.victim == nil {
		if c.idle = true; c.blocked {
			return nil
		}
		if c.victim = c.pick(tick); c.victim == nil {
			return nil
		}
		c.idle = false
		c.begin(c.victim)
		c.victim.pins.Add(1)
	}
	if s.written < c.staged {
		return nil
	}
	var buf []byte
	if skip := c.victim.marks == 0 && c.victim.saved == 0; !c.paced() { // those could be in any batch
		buf, c.budget = c.placeWindow(windowBlocks, skip), 0
	} else if c.pacer.ready(s) {
		c.pacer.begin(s)
		buf = c.placeWindow(smallWindow, skip)
		c.budget -= len(buf) / blockBytes
	} else {
		return nil
	}
	c.reading = true
	c.once, c.doubts = !c.doubts, false
	off, lasting := offset(c.first()), c.victim.retry.pause >= lastPause
	out.ops = append(out.ops, readOp(s.disk, buf, off, !c.once, func(err error) {
		if err != nil && lasting {
			c.readAround(buf, off, err)
			return
		}
		c.windowRead(buf, nil, err)
	}))
	return nil
}

// readAround reads a window without its bad sectors. It gives up if the whole disk or window fails.
func (c *compaction) readAround(buf []byte, off int64, readErr error) {
	checkDisk(c.s.disk, 0, func(err error) {
		if err != nil {
			c.windowRead(buf, nil, err)
			return
		}
		c.s.readEach(buf, off, func(w scrubWindow) {
			if len(w.unreadable) < len(buf)/blockBytes {
				readErr = nil
			}
			c.windowRead(buf, w.unreadable, readErr)
		})
	})
}

// end releases the victim.
func (c *compaction) end() {
	c.victim.pins.Add(-1)
	c.victim = nil
}

// weight estimates the cost of moving a segment's live content, in blocks. It is approximate,
// because a partly overwritten tombstone takes several records.
func (g *segment) weight() uint32 {
	return g.occupied() + g.live/60 + uint32(min(g.marks, 8*uint64(g.markRecords))/64) + 2
}

// shortlist is the number of victims that one scan of all segments selects.
const shortlist = 16

// pick returns the next segment to compact from the shortlist. The list is rebuilt when it is
// empty, or when enough blocks have died to change it. After a fruitless scan, an empty list is
// rebuilt only on ticks, because scanning all segments of a large store is too slow to do for each
// request.
func (c *compaction) pick(tick bool) *segment {
	s := c.s
	fresh := c.deaths >= uint64(s.super.segBlocks)/8
	if tight := s.freeSegments() <= reserveWrites; fresh || tight != c.tight || len(c.list) == 0 && (tick || !c.barren) {
		c.tight = tight
		c.buildShortlist()
		c.deaths, c.barren = 0, false
	}
	for len(c.list) > 0 {
		g := c.list[0]
		if !g.movable() || g.retry.waits(s.stepped) {
			c.list = c.list[1:]
			continue
		}
		c.list = c.list[1:]
		if !s.roomFor(g.weight(), reserveCopies) {
			continue
		}
		oldest := s.tooManyDrops()
		if w := g.weight(); oldest || s.low() && w < c.maxWeight() || w*4 <= g.tail || c.wide && w*2 <= g.tail {
			return g
		}
	}
	c.list, c.barren = nil, true
	return nil
}

// movable reports whether a segment can be compacted.
func (g *segment) movable() bool {
	return g.state == segClosed && g.written == g.tail && uint64(g.live)+g.marks > 0
}

// maxWeight returns the weight from which moving a segment is not worthwhile, because the copies
// would use nearly all of the freed space.
func (c *compaction) maxWeight() uint32 {
	n := c.s.super.segBlocks - c.s.headBlocks()
	if !c.tight {
		n -= n / 8
	}
	return n
}

// buildShortlist scans all segments and selects the best victims, best first.
func (c *compaction) buildShortlist() {
	s := c.s
	var used uint64
	oldest, most := s.tooManyDrops(), c.maxWeight()
	c.list = c.list[:0]
	for _, g := range s.segs {
		if g.state != segFree {
			used += uint64(g.tail)
		}
		if !g.movable() || g.retry.waits(s.stepped) || !oldest && g.weight() >= most {
			continue
		}
		switch g.score = g.yield(s.lsn); {
		case oldest:
			g.score = -float64(g.gen)
		case c.tight: // space must be freed quickly
			g.score = -float64(g.weight())
		}
		if len(c.list) < shortlist || g.score > c.list[len(c.list)-1].score {
			i, _ := slices.BinarySearchFunc(c.list, g.score, func(o *segment, score float64) int { return cmp.Compare(score, o.score) })
			c.list = slices.Insert(c.list, i, g)
			c.list = c.list[:min(len(c.list), shortlist)]
		}
	}
	c.wide = used > s.narrowBlocks()
}

// yield returns the benefit-to-cost ratio of compacting a segment. Old segments are preferred,
// because waiting will empty a young segment further but not an old one. This is the cost-benefit
// policy of log-structured file systems. The square root of the age performed better than the age
// itself, or than picking the emptiest segment.
func (g *segment) yield(lsn uint64) float64 {
	w := float64(g.weight())
	age := float64(lsn - min(lsn, g.last) + 1)
	return (float64(g.tail) - w) / (float64(g.tail) + w) * math.Sqrt(age)
}

// windowRead handles a completed read by copying the window's live blocks.
func (c *compaction) windowRead(buf []byte, unreadable []uint64, err error) {
	var out outbox
	s := c.s
	if err == nil {
		c.verify(buf)
	}
	s.mu.Lock()
	c.unreadable = unreadable
	want := func() {
		if err == nil && c.victim.marks > 0 {
			c.want(buf)
		}
	}
	s.withPages(want, func(*outbox) error { return c.finishWindow(buf, err) }, &out)
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// verify notes which live blocks of a window match their checksums. It runs without the lock, which it would
// hold for most of a millisecond.
func (c *compaction) verify(buf []byte) {
	clear(c.intact[:])
	batch := uint64(0)
	_, _ = c.eachRecord(buf, func(r *logged) error { // copy reports a batch that does not decode
		if r.compressed() && r.batch != batch {
			batch, *c.verdict(r, 0) = r.batch, true
		}
		for i := uint32(0); r.kind == kindData && i < r.count; i++ {
			if verdict := c.verdict(r, i); r.compressed() {
				*verdict = *verdict && r.intact(i)
			} else {
				*verdict = !c.dead[r.loc+uint64(i)-c.first()] && r.intact(i)
			}
		}
		return nil
	})
}

// verdict returns the element of intact for a record's block i. Compressed blocks share that of their batch.
func (c *compaction) verdict(r *logged, i uint32) *bool {
	if r.compressed() {
		return &c.intact[r.batch-c.first()]
	}
	return &c.intact[r.loc+uint64(i)-c.first()]
}

// want names the index pages of a window's marks. Its data needs none (live_blocks.go).
func (c *compaction) want(buf []byte) {
	_, _ = c.eachRecord(buf, func(r *logged) error { // copy reports a batch that does not decode
		if r.kind <= kindPoison && r.kind != kindData {
			c.s.idx.want(c.s.chunkOf(ids.VolumeID(r.volume), ids.ChunkID(r.chunk), ids.LayerID(r.layer)), ids.Block(r.block), r.count)
		}
		return nil
	})
}

func (c *compaction) finishWindow(buf []byte, readErr error) error {
	c.reading = false
	defer c.pacer.copied(c.s)
	switch {
	case c.s.stopped():
	case readErr != nil:
		c.victim.retry.failed(c.s.stepped)
		c.blocked = true // the next victim would probably fail too
	default:
		err := c.copy(buf)
		if err == errUnconfirmed { // the blocks that it has copied are no longer live
			c.doubts, c.next, c.staged = true, uint32(len(buf)/blockBytes), c.s.lsn
			return nil
		}
		if err != errNoRoom {
			return err
		}
		c.blocked = true // its content is more fragmented than estimated
	}
	c.end()
	return nil
}

// copy appends the live blocks of a window.
func (c *compaction) copy(buf []byte) error {
	s, g := c.s, c.victim
	c.compressed = emptied(c.compressed)
	pos, err := c.eachRecord(buf, c.copyRecord)
	if err == nil {
		err = c.moveCompressed()
	}
	if err != nil {
		return err
	}
	c.at += pos
	c.staged = s.lsn
	if c.at >= g.tail {
		if uint64(g.live)+g.marks > 0 {
			g.retry.failed(s.stepped)
		}
		c.end()
	}
	return nil
}

// copyRecord appends the parts of a record that the index still points to.
func (c *compaction) copyRecord(r *logged) error {
	s := c.s
	if r.kind > kindPoison {
		return nil
	}
	ch := s.chunkOf(ids.VolumeID(r.volume), ids.ChunkID(r.chunk), ids.LayerID(r.layer))
	if ch == nil || r.kind != kindData && c.victim.marks == 0 {
		return nil
	}
	live := func(i uint32) (bool, error) {
		if r.kind == kindData {
			return s.isLive(ch, ids.Block(r.block+i), r.loc+uint64(i), r.place(i)), nil
		}
		e, err := s.idx.get(ch, ids.Block(r.block+i))
		return e.loc == r.loc && e.kind == r.kind && uint64(e.version) == r.version, err
	}
	for i := uint32(0); i < r.count; {
		n := uint32(0)
		for ; i+n < r.count; n++ {
			ok, err := live(i + n)
			if err != nil {
				return err
			}
			if ok && r.kind == kindData && !*c.verdict(r, i+n) && !r.intact(i+n) {
				if n > 0 {
					break
				}
				if err := c.copyBad(ch, r, i); err != nil {
					return err
				}
				break
			}
			if !ok {
				break
			}
		}
		if n > 0 {
			if err := c.move(ch, r, i, n, 0); err != nil {
				return err
			}
		}
		i += max(n, 1)
	}
	return nil
}

// copyBad handles live block i of a record, whose data does not match its checksum.
func (c *compaction) copyBad(ch *chunk, r *logged, i uint32) error {
	switch loc := r.loc + uint64(i); {
	case c.s.touches(loc, r.place(i), c.unreadable): // it may be intact, so it stays
		c.s.bad.add(badKey{ch.v.id, ch.id, ch.layer, ids.Block(r.block + i)}, entry{version: ids.Version(r.version), loc: loc, sum: r.sum(i), kind: kindData})
		return nil
	case c.once:
		return errUnconfirmed
	}
	return c.move(ch, r, i, 1, flagBad)
}

// move appends a copy of n blocks of a record, starting at block i. Compressed ones wait for the end of the window.
func (c *compaction) move(ch *chunk, r *logged, i, n uint32, flags uint8) error {
	if r.compressed() {
		for j := i; j < i+n; j++ {
			c.compressed = append(c.compressed, compressedBlock{ch, ids.Block(r.block + j), r.sum(j), ids.Version(r.version), r.part(j, 1), flags, r.loc + uint64(j)})
		}
		return nil
	}
	w := run{kind: r.kind, flags: flags, block: ids.Block(r.block + i), n: n, version: ids.Version(r.version)}
	need := uint32(0) // a mark takes one record, whatever its length
	if r.kind == kindData {
		need, w.from, w.data = n, r.loc+uint64(i), r.part(i, n)
		for j := i; j < i+n; j++ {
			if w.sums = append(w.sums, r.sum(j)); r.tagged() {
				w.tags = append(w.tags, r.tag(j))
			}
		}
	}
	if !c.s.roomFor(need, reserveCopies) {
		return errNoRoom
	}
	c.s.copied += uint64(need)
	return c.s.appendRun(ch, w)
}

// moveCompressed appends the window's compressed blocks.
func (c *compaction) moveCompressed() error {
	need := logBlocks(c.compressed)
	if need > 0 && !c.s.roomFor(need, reserveCopies) {
		return errNoRoom
	}
	c.s.copied += uint64(need)
	return c.s.appendCompressed(c.compressed)
}
