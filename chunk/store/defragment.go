package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements defragmentation. Random overwrites scatter a chunk across the log, which
// turns a sequential read into many small ones. Such ranges are rewritten in order:
//
//  1. noteRead lists a chunk when a guest's large read finds it scattered. Data that is only read at
//     random, and replicas that are not read, gain nothing and stay as they are. Every block that
//     guests write earns credit to move one block, so defragmentation never writes more than they did.
//  2. seek finds the next window of a listed chunk whose blocks are stored in short runs. Unless the
//     store is idle, it rests between windows (rests.go). A store without a Clock cannot time a rest, so it
//     waits until it is quiet, and moves one small window per tick.
//  3. The window is read, and each block is verified against its checksum.
//  4. copy appends the blocks that are still unchanged, in address order and with their
//     versions. Their old locations become dead, and eventually whole segments do.
//
// Compaction keeps the order of the source segment. Sorting a single segment by address would
// hardly lengthen the runs, because a 1 MiB window of a large volume has only a few blocks in each
// segment.

const (
	defragWindow  = 256  // blocks rewritten at once, at most half a segment
	gentleWindow  = 64   // the same while guests commit, or on a slow disk
	defragRun     = 16   // a shorter average run is worth defragmenting
	quietTicks    = 5    // consecutive ticks after which the store counts as quiet, or as idle
	quietRequests = 32   // maximum data requests in a quiet tick
	defragPerTick = 4096 // blocks examined per tick
	pauseTicks    = 600  // after a failed read, which can block the disk for seconds
	lightRequests = 256  // data requests in a tick, up to which defragmentation may take half of the time
)

type defragmenter struct {
	list      []*chunk // scattered chunks that were read, each once; see chunk.ragged
	requests  int      // data requests since the last tick
	light     bool     // the last tick had at most lightRequests
	pacer     pacer
	paused    int    // ticks left of pauseTicks
	quiet     int    // consecutive quiet ticks
	writing   bool   // the last tick was not quiet, and had writes
	written   bool   // since the last tick
	idle      int    // consecutive ticks without a request
	credit    int64  // blocks that may be moved, ≤ the capacity
	moved     uint64 // blocks moved since the store was opened
	fruitless int    // ticks in which it was active since it last moved one
	budget    int    // blocks that may be read before the next tick
	c         *chunk // the chunk being processed
	at        uint32 // its next block to examine
	fetching  bool   // seek is waiting for index pages
	first     ids.Block
	scattered // the window's blocks
}

// noteRequest counts a data request. A large request counts as several, so that a sequential stream
// does not look quiet.
func (t *defragmenter) noteRequest(q *wire.Request) {
	t.idle = 0
	if t.requests++; q.Kind != wire.Zero {
		t.requests += int(q.Count) / defragRun
	}
}

// wrote records n blocks of new data.
func (t *defragmenter) wrote(s *Store, n uint32) {
	t.credit, t.written = min(t.credit+int64(n), int64(s.capacity)), true
}

// noteRead lists the chunk of a read that needs many disk reads. Resyncs and backups read data only
// once, and do not count.
func (t *defragmenter) noteRead(v *vol, r *read) {
	if len(r.ents) < defragRun || r.flags&(wire.FlagRaw|wire.FlagFrozen) != 0 {
		return
	}
	var last lastLocations
	breaks, layer := 0, r.layer
	for i := range r.ents {
		if i > 0 && (r.ents[i-1].kind != kindData || r.layerOf(i-1) != r.layerOf(i)) {
			last = lastLocations{}
		}
		if r.ents[i].kind == kindData && last.breaks(r.ents[i].loc) {
			breaks, layer = breaks+1, r.layerOf(i)
		}
	}
	if breaks*defragRun <= len(r.ents) {
		return
	}
	if c := v.chunk(r.chunk, layer, false); !c.ragged {
		c.ragged = true
		t.list = append(t.list, c)
	}
}

// lastLocations holds the last uncompressed and the last compressed block of a range. A move keeps each form in order,
// but cannot join them.
type lastLocations [2]uint64

// breaks takes the next block, and reports whether it does not follow the last one of its form.
func (l *lastLocations) breaks(loc uint64) bool {
	last := l[loc/compressedBit]
	l[loc/compressedBit] = loc
	return last != 0 && loc != last+1
}

// window returns the number of blocks to move at once.
func (t *defragmenter) window(s *Store) uint32 {
	if t.idle < quietTicks && (s.cfg.Clock == nil || s.guestsCommit() || t.pacer.slow) {
		return min(gentleWindow, s.super.segBlocks/2)
	}
	return min(defragWindow, s.super.segBlocks/2)
}

// tick runs on each clock tick.
func (t *defragmenter) tick(s *Store, out *outbox) error {
	if t.quiet++; t.requests > quietRequests {
		t.quiet = 0
	}
	if t.active(s) {
		t.fruitless = min(t.fruitless+1, quietTicks)
	}
	t.writing, t.written = t.written && t.quiet == 0, false
	if t.idle++; t.requests > 0 {
		t.idle = 0
	}
	t.light, t.paused = t.requests <= lightRequests, max(t.paused-1, 0)
	if t.requests, t.budget = 0, defragPerTick; t.idle < quietTicks && s.cfg.Clock == nil {
		t.budget = int(t.window(s))
	}
	if t.quiet == quietTicks {
		slices.SortFunc(t.list, func(a, b *chunk) int {
			if a.v.id != b.v.id {
				return int(int64(a.v.id) - int64(b.v.id))
			}
			return a.compare(chunkKey{b.id, b.layer})
		})
	}
	return t.seek(s, out)
}

// active reports whether there is something to defragment, and the free space to do it.
func (t *defragmenter) active(s *Store) bool {
	return (t.c != nil || len(t.list) > 0) && t.paused == 0 && t.credit >= defragWindow && !s.closed && s.failed == nil &&
		len(s.merges) == 0 && len(s.waiting) == 0 && s.freeSegments() > max(2*reserveWrites, len(s.segs)/8) && s.roomFor(2*defragWindow, reserveWrites)
}

// defersCompaction reports whether non-urgent compaction should wait, because defragmentation moves the
// same blocks, and in order. On a store that is busy with writes, compaction has to keep up with them.
func (t *defragmenter) defersCompaction(s *Store) bool {
	onlyReads := t.quiet == 0 && !t.writing && t.fruitless < quietTicks // reads may keep listing chunks that need no move
	return (t.quiet >= quietTicks || onlyReads) && t.active(s)
}

// may reports whether the next window may be read now.
func (t *defragmenter) may(s *Store) bool {
	if t.reading || t.fetching || t.budget <= 0 || s.stagedBytes() > maxStaged/4 || !t.active(s) {
		return false
	}
	if s.cfg.Clock == nil {
		return t.quiet >= quietTicks && t.requests == 0
	}
	return t.pacer.ready(s)
}

// seek finds the next window worth defragmenting and reads it.
func (t *defragmenter) seek(s *Store, out *outbox) error {
	size := t.window(s)
	for t.may(s) {
		if t.c == nil {
			if len(t.list) == 0 {
				return nil
			}
			t.c, t.at = t.list[0], 0
			t.list = t.list[1:]
			t.c.ragged = false // later reads may list it again
		}
		if t.at = uint32(t.c.next(ids.Block(t.at))) / size * size; t.at >= uint32(t.c.end()) || !t.c.isHeld() {
			t.c = nil
			continue
		}
		t.fetching = !s.resident(func() { t.want(s, ids.Block(t.at), size) }, func(out *outbox) error {
			t.fetching = false
			return t.seek(s, out)
		})
		if t.fetching {
			return nil
		}
		t.budget -= int(size)
		t.first = ids.Block(t.at)
		t.at += size
		if cap(t.ents) < int(size) {
			t.ents = make([]entry, size)
		}
		t.ents = t.ents[:size]
		if err := s.idx.entries(t.c, t.first, t.ents); err != nil {
			return err
		}
		var err error
		if t.places, err = s.idx.placesOf(t.ents, func(i int) (*chunk, ids.Block) { return t.c, t.first + ids.Block(i) }); err != nil {
			return err
		}
		if t.worth() && !t.unwritten(s) {
			if t.tags, err = s.idx.tags(t.c, t.first, len(t.ents)); err != nil {
				return err
			}
			if s.cfg.Clock != nil && t.idle < quietTicks {
				t.pacer.begin(s)
				if t.pacer.factor = restFactor; t.light && !s.guestsCommit() {
					t.pacer.factor = 1
				}
			}
			t.read(s, out, func() { t.windowRead(s) })
		}
	}
	return nil
}

// want names the index pages of a window.
func (t *defragmenter) want(s *Store, first ids.Block, n uint32) {
	if t.c.isHeld() {
		s.idx.want(t.c, first, n)
	}
}

// isHeld reports whether the store still holds c. A dropped volume lists no chunks.
func (c *chunk) isHeld() bool { return c.v.chunks[chunkKey{c.id, c.layer}] == c }

// worth reports whether the window's data is stored in short runs.
func (t *defragmenter) worth() bool {
	var last lastLocations
	blocks, breaks := 0, 0
	for _, e := range t.ents {
		if e.kind != kindData {
			continue
		}
		if blocks++; last.breaks(e.loc) {
			breaks++
		}
	}
	return blocks*4 >= len(t.ents) && breaks*defragRun > blocks
}

// windowRead copies the window after it has been read. A window with an unreadable or corrupt block
// stays where it is.
func (t *defragmenter) windowRead(s *Store) {
	bad := t.verify()
	var out outbox
	s.mu.Lock()
	s.withPages(func() { t.want(s, t.first, uint32(len(t.ents))) }, func(out *outbox) error {
		t.finish(s)
		if t.failed.Load() && t.idle < quietTicks {
			t.paused = pauseTicks
		}
		if bad >= 0 && !t.failed.Load() { // so that it is repaired
			s.bad.add(badKey{t.c.v.id, t.c.id, t.c.layer, t.first + ids.Block(bad)}, t.ents[bad])
		}
		if bad >= 0 || t.failed.Load() || s.stopped() || !t.c.isHeld() || !s.roomFor(2*defragWindow, reserveWrites) {
			t.pacer.end(s)
			return nil
		}
		if err := t.copy(s); err != nil {
			return err
		}
		t.pacer.copied(s)
		return t.seek(s, out)
	}, &out)
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// verify returns the index of the window's first block that does not match its checksum, or -1.
func (t *defragmenter) verify() int {
	for i, e := range t.ents {
		if e.kind == kindData && !t.c.holds(t.first+ids.Block(i), &e, t.tags.at(i), t.places.at(i), t.block(i)) {
			return i
		}
	}
	return -1
}

// copy appends the blocks that have not changed since they were looked up.
func (t *defragmenter) copy(s *Store) error {
	now := make([]entry, len(t.ents))
	if err := s.idx.entries(t.c, t.first, now); err != nil {
		return err
	}
	same := func(i int) bool { return now[i].kind == kindData && now[i] == t.ents[i] }
	var compressed []compressedBlock
	for i := 0; i < len(now); {
		if same(i) && isCompressed(now[i].loc) {
			compressed = append(compressed, compressedBlock{c: t.c, block: t.first + ids.Block(i), sum: now[i].sum, version: now[i].version, data: t.block(i)})
		}
		n := 0
		var sums []uint32
		for i+n < len(now) && same(i+n) && !isCompressed(now[i+n].loc) && now[i+n].version == now[i].version {
			sums = append(sums, now[i+n].sum)
			n++
		}
		if n > 0 {
			if err := s.appendRun(t.c, run{kind: kindData, block: t.first + ids.Block(i), n: uint32(n), version: now[i].version,
				sums: sums, tags: t.tags.part(i, i+n), data: t.buf[i*blockBytes : (i+n)*blockBytes]}); err != nil {
				return err
			}
			t.copied(s, n, uint32(n))
		}
		i += max(n, 1)
	}
	if len(compressed) > 0 {
		t.copied(s, len(compressed), logBlocks(compressed))
	}
	return s.appendCompressed(compressed)
}

// copied counts n blocks that take so many of the log.
func (t *defragmenter) copied(s *Store, n int, logged uint32) {
	s.copied, t.moved = s.copied+uint64(logged), t.moved+uint64(n)
	t.credit, t.fruitless = t.credit-int64(n), 0
}
