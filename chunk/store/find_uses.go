// This file finds the segments that may belong to the log, by their first two blocks:
//
//	empty     The segment is free.
//	a head    It is or was in use.
//	index     It is or was part of the index area.
//	damaged   A block is unreadable or resembles a batch of this store. The segment is searched.
//	foreign   It is a head that was destroyed without a trace, or what a used disk held before.
//
// Only a search tells the last two apart, which on a used disk would read all of its free space. So
// Open clears the start of every free segment that is neither empty nor a head. From then on foreign
// segments are few, and are searched too. While they are many, searchForeign looks only where the log
// can have continued.
//
// A bad read can also make a head look empty or foreign. Reading every free segment twice would double the
// time to open, so that is done only where something suggests that a head is missing.

package store

import (
	"cmp"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// startBlocks is the number of blocks by which a segment is classified.
	startBlocks = 2
	// prefetchHeads is the number of segments whose first blocks are read concurrently. A disk has up to
	// 16,384 segments per TiB, and the host's guests wait while it opens.
	prefetchHeads = 128
	// fewForeign is the number of foreign segments that are all searched.
	fewForeign = 8
)

// prefetch starts the reads of findUses for some segments.
func (s *Store) prefetch(w *window, segs []*segment) {
	d, ok := w.d.(disk.Prefetcher)
	for _, g := range segs {
		if ok && w.data(s.base(g)) > 0 {
			d.Prefetch(offset(s.base(g)), offset(startBlocks))
		}
	}
}

// findUses returns the newest use of each segment that has one, sorted by gen.
func (s *Store) findUses(w *window) []use {
	var uses []use
	var foreign []*segment
	for i, g := range s.segs {
		if w.err != nil {
			return nil
		}
		if i%prefetchHeads == 0 {
			s.prefetch(w, s.segs[i:min(i+prefetchHeads, len(s.segs))])
		}
		u, damaged := s.readStart(w, g)
		g.junk = g.stale && !u.headed && !g.wasIndex
		switch {
		case u.headed:
			uses = append(uses, u)
		case damaged:
			uses = append(uses, s.search(w, g, s.super.segBlocks)...)
		case g.junk:
			foreign = append(foreign, g)
		}
	}
	for some := range slices.Chunk(s.doubtfulStarts(w, uses), prefetchHeads) {
		uses = append(uses, s.rereadStarts(w, some)...)
	}
	uses = s.searchForeign(w, slices.DeleteFunc(foreign, func(g *segment) bool { return !g.junk }), uses)
	slices.SortFunc(uses, byGen)
	return uses
}

// doubtfulStarts returns the segments without a use that may have one: all of them if the log seems to go
// on, and otherwise those that the newest head lists.
func (s *Store) doubtfulStarts(w *window, uses []use) []*segment {
	found := map[*segment]bool{}
	for _, u := range uses {
		found[u.seg] = true
	}
	end, reached := s.endOf(w, uses), &s.cfg.Reached
	newest := s.readHead(w, end.use)
	all := newest == nil || end.overflowed || end.lsn < reached.Durable || end.opening < reached.Opening
	return slices.DeleteFunc(slices.Clone(s.segs), func(g *segment) bool {
		return found[g] || w.data(s.base(g)) == 0 || !all && newest.segments[g.n].seg == nil
	})
}

// rereadStarts reads the first block of some segments past the page cache, and returns the uses that it finds.
func (s *Store) rereadStarts(w *window, segs []*segment) (uses []use) {
	if w.err != nil {
		return nil
	}
	if err := awaitCheck(w.d); err != nil {
		w.err = status.Errorf(status.IO, "read the log: %w", err)
		return nil
	}
	var reads sync.WaitGroup
	reads.Add(len(segs))
	mayBeHead := make([]bool, len(segs))
	for i, g := range segs {
		b := disk.Aligned(blockBytes)
		w.d.Submit(readOp(w.d, b, offset(s.base(g)), false, func(err error) {
			mayBeHead[i] = err != nil || s.resemblesBatch(b)
			reads.Done()
		}))
	}
	reads.Wait()
	for i, g := range segs {
		if mayBeHead[i] {
			g.stale = true
			uses = append(uses, s.search(w, g, 1)...)
		}
	}
	return uses
}

func byGen(a, b use) int { return cmp.Compare(a.gen, b.gen) }

// readStart sets g.stale, and returns the use whose head starts the segment, if there is one.
func (s *Store) readStart(w *window, g *segment) (u use, damaged bool) {
	w.count, g.stale, g.wasIndex = 0, false, false
	for at := range uint32(startBlocks) {
		b := w.block(s.locate(g, at), s.locate(g, startBlocks))
		if b != nil && empty(b) {
			continue
		}
		if g.stale, g.wasIndex = true, at == 0 && s.isAreaHeader(b); g.wasIndex {
			break
		}
		if h, ok := s.batchAt(b, g, at); ok && at == 0 && h.startsHead() {
			return use{seg: g, gen: h.gen, opening: h.opening, headed: true}, false
		}
		damaged = damaged || b == nil || s.resemblesBatch(b)
	}
	return use{}, damaged
}

func (h *batchHead) startsHead() bool { return h.flags&flagHead != 0 && h.gen == h.lsn }

// resemblesBatch reports whether a block has this store's mark, or is a batch that has lost its mark.
func (s *Store) resemblesBatch(b []byte) bool {
	_, intact := parseBatch(b)
	return le.Uint64(b[8:]) == s.super.mark() || le.Uint32(b) == batchMagic && !intact
}

// search returns the newest use with a batch in the first blocks of a segment, or none.
func (s *Store) search(w *window, g *segment, blocks uint32) []use {
	var newest use
	if h, _, ok := s.valid(w, g, 0); ok && h.startsHead() { // the first read was wrong
		newest = use{seg: g, gen: h.gen, opening: h.opening, headed: true}
	}
	for at := uint32(1); at < blocks && !newest.headed; at++ {
		if h, ok := s.batchAt(w.block(s.locate(g, at), s.locate(g, blocks)), g, at); ok && h.gen > newest.gen {
			newest = use{seg: g, gen: h.gen, opening: h.opening}
		}
	}
	if newest.gen == 0 {
		return nil
	}
	g.junk = false
	return []use{newest}
}

// searchForeign adds the uses of foreign segments. Only those newer than all other uses matter, because
// the newest head lists the rest. After a full segment, the log may continue in any other one. Otherwise
// it continues where the next Open has started it, with small batches: in the first empty segment or,
// without one, in the last free segment.
func (s *Store) searchForeign(w *window, foreign []*segment, uses []use) []use {
	all := len(foreign) <= fewForeign || s.endOf(w, uses).overflowed
	for i, g := range foreign {
		var found []use
		if all {
			found = s.search(w, g, s.super.segBlocks)
		} else if i == 0 || i == len(foreign)-1 {
			found = s.search(w, g, s.super.segBlocks/4)
		}
		if uses = append(uses, found...); found != nil && len(foreign) > fewForeign {
			all = s.endOf(w, uses).overflowed
		}
	}
	return uses
}

// logEnd describes the newest use.
type logEnd struct {
	use
	lsn        uint64 // of its last batch
	overflowed bool   // it has filled its segment without ending the log, or there is no use
}

func (s *Store) endOf(w *window, uses []use) logEnd {
	if len(uses) == 0 {
		return logEnd{overflowed: true}
	}
	end := logEnd{use: slices.MaxFunc(uses, byGen)}
	var closed bool
	err := s.scan(w, end.use, func(h *batchHead, at uint32, b []byte) error {
		end.lsn, end.tail, closed = h.lsn, at+1+uint32(h.blocks), false
		return eachRecord(b, h, func(r *record, _ uint32) error {
			closed = closed || r.kind == kindClean
			return nil
		})
	})
	end.overflowed = err == nil && s.super.full(end.tail) && !closed
	return end
}

// full reports whether a segment with this tail has no room for a batch with data.
func (p *super) full(tail uint32) bool { return tail+1 >= p.segBlocks }

// clearJunk clears the start of the free segments that held nothing of this store. It is durable after the
// next sync.
func (s *Store) clearJunk() error {
	for _, g := range s.segs {
		if !g.junk || g.state != segFree {
			continue
		}
		if err := s.super.clearStart(s.disk, g.n); err != nil && status.Of(err) != status.NoSpace { // the next Open tries again
			return status.Errorf(status.IO, "clear the free segments: %w", err)
		}
	}
	return nil
}

// clearStart makes segment n count as empty.
func (p *super) clearStart(d disk.Disk, n uint32) error {
	return disk.WriteAt(d, zeros[:offset(startBlocks)], offset(p.segmentStart(n)))
}
