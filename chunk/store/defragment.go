package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// What was overwritten here and there lies all over the log, in the order it
// was written, and a sequential read becomes many small ones. While the store
// has little else to do, such places are put in order:
//
//  1. wrote: a chunk that short writes went to is put on a list. Each block that
//     guests write is credit for one that may be moved: so defragmentation never
//     writes more than they did.
//  2. seek: with the clock, once the store has been quiet for a while, the next
//     window of a listed chunk whose blocks lie in short runs.
//  3. read: its data, each block held against its checksum.
//  4. copy: what is still as it was is appended anew, in order of its address,
//     at its version; the old places die by that, and whole segments with them.
//
// Copies of compaction are in the order of the segment they come from. Sorting
// one segment by address was tried on paper: a window of 1 MiB of a large volume
// has a few blocks in each segment, so that its runs hardly get longer.

const (
	defragWindow  = 256  // blocks put in order at once, at most half a segment
	defragRun     = 16   // shorter runs than that on average are worth it
	quietTicks    = 5    // of the clock, before it begins
	quietRequests = 32   // for data, in a tick that is quiet
	defragPerTick = 4096 // blocks read for it
)

type defragmenter struct {
	list      []*chunk // short writes went to; each once, see chunk.ragged
	requests  int      // for data, since the last tick
	quiet     int      // ticks with few of them, up to now
	credit    int64    // blocks that may be moved, ≤ the capacity
	moved     uint64   // blocks, since the opening
	budget    int      // blocks that may be read before the next tick
	c         *chunk   // the one that is gone through
	at        uint32   // next block of it to look at
	first     ids.Block
	scattered // the window's blocks
}

// asked notes a request for data. A large one counts as several: a stream of them is no quiet.
func (t *defragmenter) asked(q *wire.Request) {
	if t.requests++; q.Kind != wire.Zero {
		t.requests += int(q.Count) / defragRun
	}
}

// wrote notes n blocks of new data in a chunk.
func (t *defragmenter) wrote(s *Store, c *chunk, n uint32) {
	t.credit = min(t.credit+int64(n), int64(s.capacity))
	if n < defragRun*4 && !c.ragged {
		c.ragged = true
		t.list = append(t.list, c)
	}
}

// tick is the clock's part.
func (t *defragmenter) tick(s *Store, out *outbox) error {
	if t.quiet++; t.requests > quietRequests {
		t.quiet = 0
	}
	t.requests, t.budget = 0, defragPerTick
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

// active reports whether there is something to put in order, and the time and
// the room for it. Compaction without need waits meanwhile: what it would move
// is moved anyway, and in order.
func (t *defragmenter) active(s *Store) bool {
	return (t.c != nil || len(t.list) > 0) && t.quiet >= quietTicks && t.credit >= defragWindow && !s.closed && s.failed == nil &&
		len(s.merges) == 0 && len(s.waiting) == 0 && s.freeSegments() > max(2*reserveWrites, len(s.segs)/8) && s.roomFor(2*defragWindow, reserveWrites)
}

// may reports whether the next window may be read now.
func (t *defragmenter) may(s *Store) bool {
	return !t.reading && t.budget > 0 && s.stagedBytes() <= maxStaged/4 && t.active(s)
}

// seek finds the next window that is worth it, and reads it.
func (t *defragmenter) seek(s *Store, out *outbox) error {
	size := min(uint32(defragWindow), s.super.segBlocks/2)
	for t.may(s) {
		if t.c == nil {
			if len(t.list) == 0 {
				return nil
			}
			t.c, t.at = t.list[0], 0
			t.list = t.list[1:]
			t.c.ragged = false // what comes from now on lists it again
		}
		if t.at >= uint32(len(t.c.pages)*pageBlocks) || !t.c.isHeld(s) {
			t.c = nil
			continue
		}
		if t.c.pages[t.at/pageBlocks] == nil && t.at%pageBlocks == 0 {
			t.at += max(size, pageBlocks)
			continue
		}
		t.budget -= int(size)
		t.first = ids.Block(t.at)
		t.at += size
		if cap(t.ents) < int(size) {
			t.ents = make([]entry, size)
		}
		t.ents = t.ents[:size]
		clear(t.ents)
		if err := s.entries(t.c, t.first, t.ents); err != nil {
			return err
		}
		if t.worth(s) {
			var err error
			if t.tags, err = s.idx.tags(t.c, t.first, len(t.ents)); err != nil {
				return err
			}
			t.read(s, out, func() { t.got(s) })
		}
	}
	return nil
}

// isHeld reports whether the store still has c.
func (c *chunk) isHeld(s *Store) bool {
	return s.vols[c.v.id] == c.v && c.v.chunks[chunkKey{c.id, c.layer}] == c
}

// worth reports whether the window's data lies in short runs, all of it on the
// disk.
func (t *defragmenter) worth(s *Store) bool {
	blocks, runs, last := 0, 0, uint32(0)
	for _, e := range t.ents {
		if e.kind != kindData {
			continue
		}
		if s.unwritten(e.loc) != nil {
			return false
		}
		if blocks++; e.loc != last+1 {
			runs++
		}
		last = e.loc
	}
	return blocks*4 >= len(t.ents) && (runs-1)*defragRun > blocks
}

// got copies the window. One with a block that
// cannot be read, or is bad, stays as it is: that is for scrubs and reads.
func (t *defragmenter) got(s *Store) {
	good := !t.failed.Load() && t.sound()
	var out outbox
	s.mu.Lock()
	t.came(s)
	if good && s.failed == nil && !s.closed && t.c.isHeld(s) && s.roomFor(2*defragWindow, reserveWrites) {
		err := t.copy(s)
		if err == nil {
			err = t.seek(s, &out)
		}
		if err != nil {
			s.fail(err, &out)
		}
	}
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// sound holds the window's data against its checksums.
func (t *defragmenter) sound() bool {
	for i, e := range t.ents {
		if e.kind == kindData && !t.c.holds(t.first+ids.Block(i), &e, t.tags.at(i), t.buf[i*blockBytes:(i+1)*blockBytes]) {
			return false
		}
	}
	return true
}

// copy appends what is still as it was when it was looked up.
func (t *defragmenter) copy(s *Store) error {
	now := make([]entry, len(t.ents))
	if err := s.entries(t.c, t.first, now); err != nil {
		return err
	}
	same := func(i int) bool { return now[i].kind == kindData && now[i] == t.ents[i] }
	for i := 0; i < len(now); {
		n := 0
		var sums []uint32
		for i+n < len(now) && same(i+n) && now[i+n].version == now[i].version {
			sums = append(sums, now[i+n].sum)
			n++
		}
		if n > 0 {
			if err := s.appendRun(t.c, run{kind: kindData, block: t.first + ids.Block(i), n: uint32(n), version: now[i].version,
				sums: sums, tags: t.tags.part(i, i+n), data: t.buf[i*blockBytes : (i+n)*blockBytes]}); err != nil {
				return err
			}
			s.copied, t.moved = s.copied+uint64(n), t.moved+uint64(n)
			t.credit -= int64(n)
		}
		i += max(n, 1)
	}
	return nil
}
