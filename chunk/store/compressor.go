package store

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file compresses older blocks in the background, one segment at a time:
//
//  1. Pick the oldest segment with blocks that have not been tried.
//  2. Read a window of it. Without the lock, verify its live blocks, compress them, and decode and compare the result.
//  3. Append those that have shrunk and are still live, with their versions and checksums. All others stay in place.
//  4. After the last window, the segment counts as tried. Compaction frees it like any other.
//
// The untried blocks are the backlog. The compressor works only while that exceeds a quarter of the free space. So it
// needs no clock, blocks that die young are never compressed, and neither is a store below a fifth full.
//
// Crash consistency: the copies are ordinary records, and the originals are freed only once those are durable. A
// checkpoint saves which segments were tried; one that is tried again has fewer live blocks.

const (
	// compressorPace limits the blocks that are read for each tick.
	compressorPace = 32 << 10
	// The compressor rests for lazyRest times its CPU time beside guests, while a quarter of the store is free.
	lazyRest = 31
	// It rests after every few blocks, because a guest's request may be waiting for its CPU. A slice and its rest take as
	// long as compressing cycleBlocks.
	cycleBlocks = 128
	// In the last 1/closePart of the store, data grows only as the compressor makes room, but by at least 1/leastPart
	// of what that examines. Otherwise a fast writer would find the store full before much was compressed.
	closePart = 16
	leastPart = 16
)

type compressor struct {
	walk
	volumes map[ids.VolumeID]bool // see Compress
	gen     uint64                // of the victim
	backlog uint64                // at least the untried blocks of the closed segments
	bursts  bool                  // the backlog has not been worked off since it became too large
	busy    bool                  // a window is being read or compressed
	again   bool                  // the victim keeps blocks that have to be tried
	unsaved bool                  // a segment was tried since the last checkpoint
	budget  int                   // blocks that may be read before the next tick
	pacer   pacer                 // of its disk operations
	rest    time.Duration         // the factor for its CPU time
	ceiling uint64                // occupied blocks above which writes wait for the next window; 0 if none does
	stalled bool                  // there is no space for the next window

	// These are the result of a window.
	blocks  []candidate
	out     []byte // those that have shrunk, in order
	skipped []ids.VolumeID
	covered uint32
}

// candidate is a block of a window. It gets a Size if it shrinks.
type candidate struct {
	wire.Entry
	volume ids.VolumeID
	loc    uint64
	data   []byte
}

// Compress names the volumes whose blocks may be compressed (true) or must not be (false). Others are not known yet,
// and are not compressed. nil stops the compressor. The map must not change afterwards. Nothing is compressed
// before ExcludeOldReleases, and no encrypted block ever is.
func (s *Store) Compress(volumes map[ids.VolumeID]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, admitted := &s.compressor, false
	c.volumes = volumes
	for id, v := range s.vols {
		if allowed, known := volumes[id]; known {
			admitted, v.excluded = admitted || allowed && v.excluded, !allowed
		}
	}
	if admitted {
		for _, g := range s.segs {
			g.untried = s.uncompressed(g)
		}
		c.backlog, c.again = s.live, true
	}
}

// excludes reports whether a volume is known to be excluded.
func (c *compressor) excludes(id ids.VolumeID) bool {
	allowed, known := c.volumes[id]
	return known && !allowed
}

// noteUntried counts the blocks of a change, in segment g, that the compressor has to try.
func (s *Store) noteUntried(g *segment, v *vol, w *pageChange) {
	if w.tags == nil && w.places == nil && !v.excluded && (w.replaces == 0 || s.segOf(w.replaces).untried > 0) {
		g.untried += w.n
	}
}

// closed adds a segment to the backlog. A burst could fill the store before the next tick, so it wakes an idle compressor.
func (c *compressor) closed(g *segment) {
	if c.backlog += uint64(g.untried); c.victim != nil {
		c.setCeiling()
	} else if _, tolerated := c.free(); c.volumes != nil && c.farBehind(tolerated) {
		c.budget = compressorPace
	}
}

// farBehind reports whether the backlog is so large that writes may have to wait for it.
func (c *compressor) farBehind(tolerated uint64) bool {
	return c.backlog > 2*tolerated+2*uint64(c.s.super.segBlocks)
}

// free returns the room for new data, and the backlog that is no reason to compress.
func (c *compressor) free() (free, tolerated uint64) {
	s := c.s
	if free = s.spare(); !s.starved {
		free += s.below
	}
	free = min(free, s.unoccupied())
	return free, max(free/4, (s.occupied()+free)/100)
}

// pick returns the oldest untried segment, or nil if the backlog is small enough.
func (c *compressor) pick() (oldest *segment) {
	s := c.s
	_, tolerated := c.free()
	if !c.bursts { // copies share segments with new blocks, which would otherwise be tried at once
		tolerated += 2 * uint64(s.super.segBlocks)
	}
	if c.bursts = false; c.backlog <= tolerated {
		return nil
	}
	c.backlog = 0
	for _, g := range s.segs {
		if g.state != segClosed {
			continue
		}
		g.untried = min(g.untried, g.live)
		c.backlog += uint64(g.untried)
		if g.untried > 0 && g.written == g.tail && !g.retry.waits(s.stepped) && (oldest == nil || g.gen < oldest.gen) {
			oldest = g
		}
	}
	if c.bursts = c.backlog > tolerated && oldest != nil; !c.bursts {
		return nil
	}
	return oldest
}

// tick grants the next budget.
func (c *compressor) tick(out *outbox) {
	c.budget = compressorPace
	c.step(out)
}

// paced reports whether the compressor has to spare guests.
func (c *compressor) paced() bool {
	s := c.s
	return s.cfg.Clock != nil && (s.defrag.quiet < quietTicks || s.defrag.requests > quietRequests || s.guestsCommit()) && !c.holdsWrites()
}

// step reads the next window if it may.
func (c *compressor) step(out *outbox) {
	s := c.s
	paced := c.paced()
	if c.busy || c.budget <= 0 || s.written < c.staged || paced && !c.pacer.ready(s) {
		return
	}
	if !c.seek() {
		c.victim, c.ceiling, c.budget = nil, 0, 0
	}
	if c.victim == nil {
		return
	}
	free := c.setCeiling()
	if c.stalled = !s.roomFor(min(windowBlocks, s.super.segBlocks/2), reserveWrites); c.stalled {
		return
	}
	most := uint32(windowBlocks)
	if c.rest = restFactor; free*3 > s.occupied() {
		c.rest = lazyRest
	}
	if paced {
		c.pacer.begin(s)
		most = smallWindow
	}
	buf, volumes := c.placeWindow(most, true), c.volumes
	c.busy, c.budget = true, c.budget-len(buf)/blockBytes
	c.victim.pins.Add(1)
	s.reading++
	out.ops = append(out.ops, readOp(s.disk, buf, offset(c.first()), false, func(err error) {
		c.windowRead(buf, volumes, err)
	}))
}

// seek moves to a segment that has blocks left to try, as far as the budget allows. It returns false if there is none.
func (c *compressor) seek() bool {
	s := c.s
	for c.volumes != nil && s.super.format >= formatEras && !s.stopped() {
		switch g := c.victim; {
		case g == nil || g.state != segClosed || g.gen != c.gen:
			if g = c.pick(); g == nil {
				return false
			}
			c.begin(g)
			c.gen, c.again = g.gen, false
		case c.firstCounted() < g.tail:
			return true
		default:
			if c.victim = nil; !c.again {
				g.untried, c.unsaved = 0, true
			}
			if c.budget -= len(s.segs) / 8; c.budget <= 0 { // for pick
				return true
			}
		}
	}
	return false
}

// setCeiling decides whether writes have to keep pace with the compressor, and returns the free space.
func (c *compressor) setCeiling() uint64 {
	free, tolerated := c.free()
	occupied := c.s.occupied()
	if !c.farBehind(tolerated) || occupied <= c.s.live/maxRatio { // nothing more can be gained
		c.ceiling = 0
	} else {
		c.ceiling = max(cmp.Or(c.ceiling, occupied), closeAt(occupied+free))
	}
	return free
}

// closeAt returns where the last part of so many blocks begins.
func closeAt(blocks uint64) uint64 { return blocks / closePart * (closePart - 1) }

// lowerCeiling follows a loss of free space that no write has caused.
func (c *compressor) lowerCeiling() {
	free, _ := c.free()
	occupied := c.s.occupied()
	c.ceiling = min(c.ceiling, max(occupied, closeAt(occupied+free)))
}

// holdsWrites reports whether writes have to wait for the next window.
func (c *compressor) holdsWrites() bool {
	return c.ceiling > 0 && !c.stalled && c.s.occupied() > c.ceiling
}

// windowRead lists the blocks of a window that are worth a try.
func (c *compressor) windowRead(buf []byte, volumes map[ids.VolumeID]bool, err error) {
	s := c.s
	if c.blocks, c.out, c.skipped = c.blocks[:0], c.out[:0], c.skipped[:0]; err == nil {
		c.covered, err = c.eachRecord(buf, func(r *logged) error {
			c.list(r, volumes)
			return nil
		})
	}
	var out outbox
	s.mu.Lock()
	s.reading--
	if s.cond.Broadcast(); err == nil {
		c.continueAt(0, 0, &out)
	} else { // a scrub finds out why
		if c.victim.retry.failed(s.stepped); c.victim.retry.pause > lastPause {
			c.victim.untried = 0
		}
		c.endWindow()
		c.victim, c.ceiling, c.budget = nil, 0, 0
	}
	s.proceed(&out)
	s.unlock(&out)
}

// list adds the blocks of a record that counted when the window was placed.
func (c *compressor) list(r *logged, volumes map[ids.VolumeID]bool) {
	id := ids.VolumeID(r.volume)
	if r.kind != kindData || r.flags != 0 {
		return
	}
	if !volumes[id] {
		if !slices.Contains(c.skipped, id) {
			c.skipped = append(c.skipped, id)
		}
		return
	}
	for i := range r.count {
		if loc := r.loc + uint64(i); !c.dead[loc-c.first()] && !looksRandom(r.part(i, 1)) {
			c.blocks = append(c.blocks, candidate{r.entry(i), id, loc, r.part(i, 1)})
		}
	}
}

// continueAt has the blocks from a position on compressed after a pause, or else ends the window. The disk's worker
// does not compress them, because guests' reads may be waiting for it.
func (c *compressor) continueAt(from int, pause time.Duration, out *outbox) {
	s := c.s
	if from == len(c.blocks) || s.stopped() {
		if !s.stopped() {
			if err := c.finishWindow(); err != nil {
				s.fail(err, out)
			}
		}
		c.endWindow()
		return
	}
	slice := cycleBlocks // guests may wake up meanwhile
	if c.paced() {
		slice /= 1 + int(c.rest)
	}
	to := min(len(c.blocks), from+slice)
	if work := func() { c.shrink(from, to) }; s.cfg.Clock == nil {
		out.calls = append(out.calls, work)
	} else {
		s.cfg.Clock.After(pause, work)
	}
}

// shrink compresses some of the window's blocks. One with a wrong checksum is left to compaction and scrubs, which
// confirm it.
func (c *compressor) shrink(from, to int) {
	s, began := c.s, c.s.clockNow()
	for i := from; i < to; i++ {
		b, start := &c.blocks[i], len(c.out)
		if !b.Holds(b.volume, b.data) {
			continue
		}
		if c.out = compress(c.out, b.data); len(c.out) > start {
			b.Size = uint8((len(c.out) - start) / wire.CompressedUnit)
			b.Stamp(b.volume, c.out[start:])
		}
	}
	var out outbox
	s.mu.Lock()
	s.readClock()
	var pause time.Duration
	if took := max(s.time.now-began, 0); to < len(c.blocks) && c.paced() {
		pause = min(took*c.rest, maxRest)
		c.pacer.began += took + pause // that has had its rest
	}
	c.continueAt(to, pause, &out)
	s.proceed(&out)
	s.unlock(&out)
}

// endWindow lets the next window begin. A sync for its copies would only delay guests that do not commit.
func (c *compressor) endWindow() {
	c.busy = false
	if c.victim.pins.Add(-1); c.s.guestsCommit() {
		c.pacer.copied(c.s)
	} else {
		c.pacer.end(c.s)
	}
}

// finishWindow appends the blocks that are still live. Without space for them, the window is repeated.
func (c *compressor) finishWindow() error {
	s := c.s
	for _, id := range c.skipped {
		if v := s.vols[id]; c.volumes[id] {
			c.again = true
		} else if v != nil {
			v.excluded = true
		}
	}
	blocks, data := make([]compressedBlock, 0, len(c.blocks)), c.out
	for i := range c.blocks {
		e := &c.blocks[i]
		if e.Size == 0 {
			continue
		}
		ch := s.chunkOf(e.volume, e.Chunk, e.Layer)
		if c.again = c.again || !c.volumes[e.volume]; c.volumes[e.volume] && ch != nil && s.isLive(ch, e.Block, e.loc, 0) {
			blocks = append(blocks, compressedBlock{c: ch, block: e.Block, sum: e.Sum, version: e.Version, data: data[:e.Bytes()], from: e.loc})
		}
		data = data[e.Bytes():]
	}
	need := logBlocks(blocks)
	if need > 0 && !s.roomFor(need, reserveSystem) {
		return nil
	}
	before := s.occupied()
	s.copied += uint64(need)
	c.at += c.covered
	err := s.appendCompressed(blocks)
	if need > 0 {
		c.staged = s.lsn
	}
	if after := s.occupied(); c.ceiling > 0 {
		least, gained := uint64(c.covered/leastPart+1), before-min(before, after)
		c.ceiling = max(c.ceiling+least-min(least, gained), after-min(after, windowBlocks))
	}
	return err
}
