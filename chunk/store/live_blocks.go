// This file points the index at new records, and keeps track of which blocks of the log are live.
//
// Each segment has a bit for each data block that counts as live. A write need not fetch its page: if the
// page has no marks, the directory says whether the block is new. The block that it replaces then keeps its
// bit, and the delta is unsettled, until the page is fetched or compaction meets that block. So a data
// block is live if and only if its bit is set and no delta replaces it.

package store

import (
	"math/bits"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	// Pages are fetched to keep the unsettled deltas below 1/unsettledPart of the capacity, which is what
	// compaction may overlook when it chooses a segment.
	unsettledPart = 12
	// ripeDeltas unsettled deltas of one region are worth a fetch. They are mostly from large writes, which
	// leave whole segments dead.
	ripeDeltas = regionBlocks / 4
	// settleScan is the number of regions, and settlePages that of pages, after which settleSome stops.
	settleScan  = 1024
	settlePages = 256
)

// bit returns the position of a data block in the bitmap of its segment.
func (s *Store) bit(g *segment, loc uint64) uint32 {
	if isCompressed(loc) {
		return uint32(64*s.super.bitmapWords()) + uint32(loc-s.numbered(g, 0))
	}
	return uint32(loc - s.base(g))
}

// counted reports whether the bit of a data block is set.
func (s *Store) counted(loc uint64) bool {
	g := s.segOf(loc)
	return g.counts(s.bit(g, loc))
}

// counts reports whether a bit of the segment is set.
func (g *segment) counts(at uint32) bool {
	return int(at/64) < len(g.bitmap) && g.bitmap[at/64]>>(at%64)&1 != 0
}

// uncompressed returns the segment's uncompressed blocks that count.
func (s *Store) uncompressed(g *segment) uint32 {
	n := g.live
	for _, word := range g.bitmap[min(s.super.bitmapWords(), len(g.bitmap)):] {
		n -= uint32(bits.OnesCount64(word))
	}
	return n
}

// count adds the entries of a change to the counters of their segment, which it returns.
func (s *Store) count(w *pageChange) *segment {
	g := s.segOf(w.loc)
	if w.kind != kindData {
		g.marks += uint64(w.n)
		return g
	}
	first := s.bit(g, w.loc)
	if words := int(first+w.n+63) / 64; words > len(g.bitmap) {
		g.bitmap = append(g.bitmap, make([]uint64, max(words, s.super.bitmapWords())-len(g.bitmap))...)
	}
	for j := range w.n {
		if at := first + j; !g.counts(at) {
			g.bitmap[at/64] |= 1 << (at % 64)
			if g.live++; w.places != nil {
				saves := w.placeAt(j).saves()
				g.saved, s.saved = g.saved+saves, s.saved+uint64(saves)
			}
		}
	}
	return g
}

func (p *super) bitmapWords() int { return int(p.segBlocks+63) / 64 }

// uncount removes an entry from its segment's counters. For data, that may be repeated.
func (s *Store) uncount(e entry, p place) {
	if e.loc == 0 {
		return
	}
	g := s.segOf(e.loc)
	if e.kind != kindData {
		g.marks--
	} else if at := s.bit(g, e.loc); g.counts(at) {
		g.bitmap[at/64] &^= 1 << (at % 64)
		if g.live--; isCompressed(e.loc) {
			g.saved, s.saved = g.saved-p.saves(), s.saved-uint64(p.saves())
		}
		s.journal.died(e.loc)
	} else {
		return
	}
	s.compact.deaths++
	s.compact.idle = false
	if g.live == 0 && g.marks == 0 && g.state == segClosed {
		s.dead = append(s.dead, g)
	}
}

// countData adds n, which may be negative, to the data blocks of the page at position i of c, and to those of
// the chunk, the volume and the store.
func (s *Store) countData(c *chunk, i int, n int32) {
	c.pages[i].data += uint8(n)
	c.live += uint32(n)
	c.v.live += uint64(n)
	s.live += uint64(n)
}

// sameUse reports whether the segment of a location has been in the log since an LSN.
func (s *Store) sameUse(loc, since uint64) bool {
	if loc == 0 {
		return false
	}
	gen := s.segOf(loc).gen
	return gen != 0 && gen <= since
}

// clearDangling removes the locations from a fetched base that are in segments which were freed after it
// was merged. Such entries have been replaced or dropped, but replay may not have got that far.
func (s *Store) clearDangling(p *page) {
	for j := range uint32(pageBlocks) {
		if e := p.at(j); e.loc != 0 && !s.sameUse(e.loc, p.r.asOf) {
			e.loc = 0
			p.slots, p.extents = p.expanded(), nil
			p.slots.put(j, e)
		}
	}
}

// isLive reports whether the data at loc and place at, which a record assigns to block b of c, is the newest of that
// block. It fetches no page.
func (s *Store) isLive(c *chunk, b ids.Block, loc uint64, at place) bool {
	if !s.counted(loc) {
		return false
	}
	n, j := uint32(b)/pageBlocks, uint32(b)%pageBlocks
	i, ok := c.find(n)
	if !ok {
		return false
	}
	r := c.regionAt(i)
	if k, hi := r.deltasOf(n, j, 1); k < hi {
		d := &r.deltas[k]
		if d.entry().loc != loc && d.unsettled { // then this is the block that it has replaced
			s.idx.settle(r, k)
			s.uncount(entry{loc: loc, kind: kindData}, at)
		}
		return d.entry().loc == loc
	}
	if p := r.resident(n); p != nil {
		return p.at(j).loc == loc
	}
	return c.pages[i].form != baseUniform && c.baseAt(i).filled().has(j)
}

// index points the index at a record's blocks. Data blocks are at loc, loc+1, …. For the other
// kinds, loc is the batch. from is the location of the live data that the record copies, or 0.
func (s *Store) index(c *chunk, r *record, loc, from uint64) error {
	c.v.high = max(c.v.high, ids.Version(r.version))
	s.bad.noteRecord(c, r, loc)
	for i := uint32(0); i < r.count; {
		w, n := r.changeAt(i, loc), (r.block+i)/pageBlocks
		if from != 0 {
			w.replaces = from + uint64(i)
		}
		var err error
		if s.replayTo != nil {
			err = s.replayTo(c, n, w)
		} else {
			err = s.indexPage(c, n, &w)
		}
		if err != nil {
			return err
		}
		i += w.n
	}
	return nil
}

// wantForWrite names the pages without which a Write cannot be staged.
func (x *index) wantForWrite(c *chunk, q *wire.Request) {
	for i, j := c.span(q.Block, q.Count); i < j; i++ {
		if c.pages[i].form == baseMixed || c.pages[i].top > q.Version {
			x.wantAt(c, i)
		}
	}
}

// indexPage applies a change to page n of c, and updates all counters.
func (s *Store) indexPage(c *chunk, n uint32, w *pageChange) (err error) {
	x := &s.idx
	c.v.pageChanged(c, n)
	i, r := x.addPage(c, n)
	p, base := r.resident(n), c.baseAt(i)
	if p == nil && base.form != baseUniform && (w.marksPage() || base.form == baseMixed && w.replaces == 0) {
		if p, err = x.pageAt(c, i); err != nil {
			return err
		}
	}
	var unsettled blockSet
	data := int32(0)
	k, hi := r.deltasOf(n, w.first, w.n)
	for j := w.first; j < w.first+w.n; j++ {
		var old entry
		var at place
		switch {
		case k < hi && uint32(r.deltas[k].block)%pageBlocks == j:
			old, at = r.deltas[k].entry(), r.places.at(k)
			unsettled.put(j, r.deltas[k].unsettled)
			k++
		case p != nil:
			old, at = p.at(j), p.place(j)
		case base.form == baseUniform:
			old = base.one()
		case w.replaces != 0:
			old, at = entry{loc: w.replaces + uint64(j-w.first), kind: kindData}, w.placeAt(j-w.first) // no move changes a compressed size
		case base.filled().has(j):
			old.kind = kindData
			unsettled.put(j, true)
		}
		if s.uncount(old, at); old.kind == kindData {
			data--
		}
	}
	if g := s.count(w); w.kind == kindData {
		s.noteUntried(g, c.v, w)
		data += int32(w.n)
	}
	s.countData(c, i, data)
	x.put(r, i, w, unsettled)
	s.journal.changed(c, i, w, unsettled != blockSet{})
	if r.unsettled >= ripeDeltas && x.serving {
		x.prefetchUnsettled(r)
	}
	return nil
}

// prefetchUnsettled starts fetching the pages of a region that have unsettled deltas.
func (x *index) prefetchUnsettled(r *region) {
	for k := 0; k < len(r.deltas) && r.unsettled > 0; k++ {
		if n := r.n*regionPages + uint32(r.deltas[k].block)/pageBlocks; r.deltas[k].unsettled && r.cachedPage(n) == nil {
			x.startFetch(r, n).background = true
			x.prefetching++
		}
	}
}

// settleDue reports whether the blocks that unsettled deltas have replaced are needed for compaction, or make
// the store look much fuller than it is.
func (s *Store) settleDue() bool {
	return s.idx.unsettled > s.capacity/unsettledPart || s.compact.idle && s.low() || s.saved > 0 && s.idx.unsettled > s.unoccupied()/4
}

// settleSome starts fetching some pages that have unsettled deltas, unless it has done so already.
func (s *Store) settleSome() {
	x := &s.idx
	if x.unsettled == 0 || x.prefetching > 0 || !x.serving || s.stopped() {
		return
	}
	for n := min(len(x.changed), settleScan); n > 0 && x.prefetching < settlePages; n-- {
		x.settleAt = (x.settleAt + 1) % len(x.changed)
		x.prefetchUnsettled(x.changed[x.settleAt])
	}
}

// leave makes forget remove chunks that their volume no longer lists.
func (s *Store) leave(chunks []*chunk) {
	for _, c := range chunks {
		c.leaving = true
	}
	s.leaving = append(s.leaving, chunks...)
}

// forget removes dropped chunks from the index, about pages pages per call.
func (s *Store) forget(pages int) error {
	for pages > 0 && len(s.leaving) > 0 && !s.forgetting {
		c := s.leaving[0]
		regions := slices.Clone(c.regions[max(len(c.regions)-pages/regionPages-1, 0):])
		want := func() {
			for _, r := range regions {
				s.idx.wantRegion(r)
			}
		}
		if s.forgetting = !s.resident(want, s.resumeForget(pages)); s.forgetting {
			return nil
		}
		pages -= len(c.pages)
		for _, r := range slices.Backward(regions) {
			if err := s.forgetRegion(r); err != nil {
				return err
			}
		}
		if pages += len(c.pages); len(c.pages) == 0 {
			s.leaving = s.leaving[1:]
		}
	}
	return nil
}

func (s *Store) resumeForget(pages int) func(*outbox) error {
	return func(*outbox) error {
		if s.forgetting = false; s.stopped() {
			return nil
		}
		return s.forget(pages)
	}
}

// forgetRegion removes a region from the index and from all counters.
func (s *Store) forgetRegion(r *region) error {
	for i, j := r.positions(); i < j; i++ {
		p, err := s.idx.pageAt(r.c, i)
		if err != nil {
			return err
		}
		for k := range uint32(pageBlocks) {
			s.uncount(p.at(k), p.place(k))
		}
		s.countData(r.c, i, -int32(r.c.pages[i].data))
	}
	s.idx.removeRegion(r)
	s.journal.region(r)
	return nil
}
