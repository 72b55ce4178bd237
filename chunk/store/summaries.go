package store

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// This file adds summaries to the checkpoints of a large index, so that Open need not read its pages
// (summaries_load.go). Summaries describe the pages as they were saved, not as they are in memory:
//
//   - Saving or deleting a page makes its chunk's record stale.
//   - Once a checkpoint has saved its pages, further batches save the stale records. Pages that have
//     to be saved meanwhile, to free memory, add more, but each batch takes more than it adds.
//   - The batch that leaves no stale record also saves the counters of all segments. Its version is
//     that of the checkpoint.
//   - Every batch begins with a journal, the list of its pages. From the journals, Open learns which
//     pages have a version that is newer than the checkpoint.
//
// A release that does not know summaries would discard the checkpoint and replay the whole log, so
// there are none before UpgradeFinished.

// defaultSummaryPages is the index of 8 GiB of data, which Open reads in a fraction of a second.
const defaultSummaryPages = 16384

// summaries tracks how the saved summaries differ from the saved pages.
type summaries struct {
	summarized bool         // summaries are maintained; once set, it stays so
	stale      []summaryKey // oldest first
	isStale    map[summaryKey]bool
	refreshing []summaryKey // in the batch in flight
	completeAt uint64       // version of the last batch that left no stale record

	// unsaved is, by segment, the part of its counters that comes from unsaved changes. It is the
	// sum of all page.unsaved.
	unsaved   []segmentUse
	segBlocks uint32
}

// segmentUse is a change of a segment's counters.
type segmentUse struct{ live, marks int64 }

// pageUse is the change of a segment's counters that one page has caused since it was saved.
type pageUse struct {
	segment     uint32
	live, marks int16
}

const pageUseBytes = 8

// startSummaries makes all records stale. Pages that are dirty now must be saved before the records
// are, because their changes so far are not in page.unsaved.
func (s *Store) startSummaries() {
	s.idx.summarized = true
	for _, id := range slices.Sorted(maps.Keys(s.vols)) {
		for _, c := range s.vols[id].order {
			for i := 0; i < len(c.pages); {
				n := uint32(c.pages[i].n)
				s.idx.markStale(c.summaryKey(n))
				i, _ = c.find(n/recordPages*recordPages + recordPages)
			}
		}
	}
}

func (x *summaries) markStale(k summaryKey) {
	if x.isStale == nil {
		x.isStale = map[summaryKey]bool{}
	}
	if !x.isStale[k] {
		x.isStale[k] = true
		x.stale = append(x.stale, k)
	}
}

// noteAdded records that w's blocks now count in their segment.
func (x *summaries) noteAdded(p *page, w *pageChange) {
	if x.summarized {
		x.noteUse(p, w.entry, int16(w.n))
	}
}

// noteReplaced records that the entries which w is about to replace no longer count.
func (x *summaries) noteReplaced(p *page, w *pageChange) {
	for i := uint32(0); x.summarized && i < w.n; i++ {
		if e := p.at(w.first + i); e.loc != 0 {
			x.noteUse(p, e, -1)
		}
	}
}

func (x *summaries) noteUse(p *page, e entry, n int16) {
	segment := uint32((e.loc - logStart) / uint64(x.segBlocks))
	if missing := int(segment) + 1 - len(x.unsaved); missing > 0 {
		x.unsaved = append(x.unsaved, make([]segmentUse, missing)...)
	}
	i := len(p.unsaved) - 1
	for i >= 0 && p.unsaved[i].segment != segment {
		i--
	}
	if i < 0 {
		i, p.unsaved = len(p.unsaved), append(p.unsaved, pageUse{segment: segment})
	}
	u := &p.unsaved[i]
	if e.kind == kindData {
		u.live += n
		x.unsaved[segment].live += int64(n)
	} else {
		u.marks += n
		x.unsaved[segment].marks += int64(n)
	}
	if u.live == 0 && u.marks == 0 {
		p.unsaved = slices.Delete(p.unsaved, i, i+1)
	}
}

// noteSaved records that a page is being saved as it is now, or deleted.
func (x *summaries) noteSaved(p *page) {
	if !x.summarized {
		return
	}
	for _, u := range p.unsaved {
		x.unsaved[u.segment].live -= int64(u.live)
		x.unsaved[u.segment].marks -= int64(u.marks)
	}
	p.unsaved = nil
	x.markStale(p.c.summaryKey(p.n))
}

// summariesDue reports whether the checkpoint lacks only its summaries, and can save them. It cannot
// during a drop: the counters then include pages that no chunk lists.
func (s *Store) summariesDue() bool {
	return s.idx.summarized && s.pagesSaved() && len(s.leaving) == 0 && s.idx.completeAt != s.idx.at
}

// appendSummaries adds up to n stale records to the batch that was just taken.
func (s *Store) appendSummaries(batch []SavedPage, n int) []SavedPage {
	x := &s.idx
	n = min(n, len(x.stale))
	x.refreshing, x.stale = x.stale[:n:n], x.stale[n:]
	for _, k := range x.refreshing {
		delete(x.isStale, k)
		batch = append(batch, k.record(x.savedPages(s.chunkOf(k.volume, k.chunk, k.layer), k.n)))
	}
	if len(x.stale) > 0 || len(x.deletions) > 0 {
		return batch
	}
	x.completeAt, x.stale, x.isStale = x.at, nil, nil
	for n := uint32(0); int(n)*recordSegments < len(s.segs); n++ {
		batch = append(batch, segmentsKey(n).record(s.savedCounters(n)))
	}
	return batch
}

// summaryKey returns the key of the record that describes page n.
func (c *chunk) summaryKey(n uint32) summaryKey {
	return summaryKey{chunkRecord, pageKey{c.v.id, c.id, c.layer, n / recordPages}}
}

// savedPages encodes record n of a chunk. It returns nil if that lists no page. c may be nil.
func (x *index) savedPages(c *chunk, n uint32) (b []byte) {
	if c == nil {
		return nil
	}
	for i, j := c.span(ids.Block(n*recordPages*pageBlocks), recordPages*pageBlocks); i < j; i++ {
		if s := c.pages[i]; s.form != inMemory {
			b = appendPacked(b, c.packedAt(i))
		} else if p := x.table[s.ref]; p.known {
			b = appendPacked(b, p.saved)
		}
	}
	if b == nil {
		return nil
	}
	return appendBool(b, c.v.tagged)
}

// savedCounters encodes record n of the segments' counters.
func (s *Store) savedCounters(n uint32) []byte {
	x := &s.idx
	segs := s.segs[n*recordSegments : min(int(n+1)*recordSegments, len(s.segs))]
	b := le.AppendUint64(make([]byte, 0, countersFixed+len(segs)*counterBytes+4), x.at)
	b = le.AppendUint32(b, uint32(len(s.segs)))
	for _, g := range segs {
		var unsaved segmentUse
		if int(g.n) < len(x.unsaved) {
			unsaved = x.unsaved[g.n]
		}
		b = le.AppendUint32(b, g.live-uint32(unsaved.live))
		b = le.AppendUint64(b, g.marks-uint64(unsaved.marks))
		b = le.AppendUint32(b, g.markRecords)
	}
	return b
}

// withJournal puts the journal in front of a batch of pages.
func (x *index) withJournal(batch []SavedPage) []SavedPage {
	if !x.summarized {
		return batch
	}
	b := le.AppendUint64(make([]byte, 0, 8+len(batch)*keyBytes+4), x.at)
	for _, p := range batch {
		b = append(b, p.Key...)
	}
	return slices.Insert(batch, 0, journalKey.record(b))
}

// summariesSaved completes the batch in flight.
func (x *summaries) summariesSaved(err error) {
	if err != nil {
		x.completeAt = 0
		for _, k := range x.refreshing {
			x.markStale(k)
		}
	}
	x.refreshing = nil
}
