// This file repairs log batches whose records a scrub has found damaged.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// rewrite re-appends the live content of a batch whose records are damaged. The index still knows
// that content, but the next Open would not, and would report damage. A rewrite walks the whole
// index, a few pages per step, which is expensive but rare. When it has appended everything, it
// records the gap as known in a new head. That head follows the appended records in the log, so if
// it survives a crash, they do too. The head also repeats everything other than blocks that the
// lost records may have held: epochs, drops, freed segments and checkpoints.
//
// A block that could not be read may be intact, so it stays where it is. The gap then stays unknown:
// otherwise the next Open would take the block for a hole. A later pass finishes the rewrite, once the
// block can be read or has been repaired.
type rewrite struct {
	seg        *segment
	gen        uint64
	first      uint64 // first disk block of the damaged batch
	end        uint64 // first disk block after it
	gap        gap
	window     scrubWindow // [first, end)
	chunks     []*chunk
	page       uint32            // number of the next page of chunks[0]
	compressed []compressedBlock // of the current page, to be appended together
	starved    int               // steps without free space
}

const (
	rewritePages = 256  // pages examined per step
	rewriteTries = 3000 // steps to wait for free space
)

// lost starts a rewrite of the range from the current position to the segment's next intact batch.
// Known gaps are skipped.
func (c *scrubber) lost(s *Store, w scrubWindow) {
	buf, n, next := w.data, uint32(1), uint64(0)
	for ; n < uint32(len(buf)/blockBytes); n++ {
		if h, ok := c.batch(s, buf[n*blockBytes:], n); ok {
			next = h.lsn
			break
		}
	}
	g := c.seg
	lost := gap{g.gen, max(c.lsn+1, g.gen), g.last}
	if next > 0 {
		lost.to = next - 1
	}
	first := s.locate(g, c.at)
	c.at += n
	if next == 0 && c.at < g.tail { // the gap continues in the next window, which determines its end
		lost.to = 0
		c.at-- // a compressed block may begin in the last disk block
	}
	if lost.to > 0 && lost.to < lost.from {
		return // no LSN is missing, so these blocks were never a batch
	}
	known := uint64(0) // the end of a known gap with the same start; damage may have spread beyond it
	for _, o := range s.gaps {
		if o.gen == lost.gen && o.from == lost.from {
			known = max(known, o.to)
		}
	}
	if lost.to > 0 && lost.to <= known {
		return
	}
	if lost.to > 0 || known == 0 {
		c.BadHeads++
	}
	r := &rewrite{seg: g, gen: g.gen, first: first, end: first + uint64(n), gap: lost, window: scrubWindow{data: slices.Clone(buf[:n*blockBytes]), unreadable: w.unreadable}}
	r.chunks, c.rewrite = s.allChunks(), r
}

// step processes a few pages, or finishes the rewrite.
func (r *rewrite) step(s *Store) error {
	if r.seg.gen != r.gen || r.seg.state != segClosed {
		s.scrub.rewrite = nil // the segment was freed meanwhile
		return nil
	}
	for n := rewritePages; n > 0 && len(r.chunks) > 0; n-- {
		ch := r.chunks[0]
		i, _ := ch.find(r.page)
		if i == len(ch.pages) || ch.leaving {
			r.chunks, r.page = r.chunks[1:], 0
			continue
		}
		r.page = uint32(ch.pages[i].n)
		s.scrub.busy = !s.resident(func() { r.want(s, ch, n) }, func(*outbox) error {
			if s.scrub.busy = false; s.stopped() {
				return nil
			}
			return r.step(s)
		})
		if s.scrub.busy {
			return nil
		}
		ok, err := r.rewritePage(s, ch, i)
		if err != nil {
			return err
		}
		if !ok {
			return r.wait(s)
		}
		r.page++
	}
	if len(r.chunks) > 0 {
		return nil
	}
	if s.scrub.partial == r.gap.from { // possibly because of an earlier window of the same gap
		r.giveUp(s)
		return nil
	}
	if !s.roomFor(0, reserveSystem) {
		return r.wait(s)
	}
	s.scrub.rewrite = nil
	if r.gap.to == 0 {
		return nil // the next window shows where the gap ends
	}
	s.gaps = append(s.gaps, r.gap)
	return s.newSegment()
}

// want names the next n pages of a chunk, if the first one is evicted.
func (r *rewrite) want(s *Store, ch *chunk, n int) {
	if i, _ := ch.find(r.page); i < len(ch.pages) && s.idx.evictedAt(ch, i) {
		for end := min(i+n, len(ch.pages)); i < end; i++ {
			s.idx.pin(ch, i)
		}
	}
}

// wait counts a step without free space, and gives up after rewriteTries.
func (r *rewrite) wait(s *Store) error {
	if r.starved++; r.starved > rewriteTries {
		r.giveUp(s)
	}
	return nil
}

// giveUp leaves the gap to the next pass.
func (r *rewrite) giveUp(s *Store) {
	s.scrub.NotRewritten++
	s.scrub.rewrite, s.scrub.partial = nil, r.gap.from
}

// rewritePage appends the entries that point into the range, of the page at a position. It returns false
// if there is no space now.
func (r *rewrite) rewritePage(s *Store, ch *chunk, at int) (bool, error) {
	p, err := s.idx.pageAt(ch, at)
	if err != nil {
		return false, err
	}
	r.compressed = nil
	for i := uint32(0); i < pageBlocks; {
		e := p.at(i)
		m := uint32(1)
		for i+m < pageBlocks && e.kind != kindData && p.at(i+m) == e {
			m++
		}
		if first, end := s.diskBlocks(e.loc, p.place(i)); first < r.first || end > r.end {
			i += m
			continue
		}
		need := uint32(0)
		if e.kind == kindData {
			need = 1
		}
		if !s.roomFor(need, reserveCopies) {
			return false, nil
		}
		if err := r.append(s, ch, ids.Block(p.n*pageBlocks+i), m, e, p.place(i)); err != nil {
			return false, err
		}
		i += m
	}
	if need := logBlocks(r.compressed); need > 0 && !s.roomFor(need, reserveCopies) {
		return false, nil
	}
	return true, s.appendCompressed(r.compressed)
}

// append appends a run of identical marks, or one data block. A block whose data is corrupt too
// stays unreadable and is recorded as bad.
func (r *rewrite) append(s *Store, ch *chunk, b ids.Block, n uint32, e entry, at place) error {
	if e.kind != kindData {
		return s.appendRun(ch, run{kind: e.kind, block: b, n: n, version: e.version})
	}
	tag, err := s.idx.tag(ch, b)
	if err != nil {
		return err
	}
	off, size := s.onDisk(e.loc, at)
	d, flags := r.window.data[off-offset(r.first):][:size], uint8(0)
	if !ch.holds(b, &e, tag, at, d) {
		s.scrub.note(s, badKey{ch.v.id, ch.id, ch.layer, b}, e) // the entry of the copy replaces it
		if flags = flagBad; s.touches(e.loc, at, r.window.unreadable) {
			s.scrub.partial = r.gap.from
			return nil
		}
	}
	if isCompressed(e.loc) {
		r.compressed = append(r.compressed, compressedBlock{c: ch, block: b, sum: e.sum, version: e.version, data: d, flags: flags})
		return nil
	}
	return s.appendRun(ch, run{kind: kindData, flags: flags, block: b, n: 1, version: e.version, sums: []uint32{e.sum}, tags: tagsIf(tag), data: d})
}
