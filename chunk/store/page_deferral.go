package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file lets a write proceed without its evicted index page. A write whose version is at least
// the page's top wins against every entry. If the page has only data and holes, its summary also
// says which blocks are new, so the counts of live data stay exact. The change is kept in a stub,
// and is applied when the page is fetched: for a read, to be saved, or on a tick.
//
// Until then, the segments that hold the replaced blocks still count them as live. That delays their
// reuse, but never frees a segment too early.

const (
	// maxPageChanges limits the changes of one stub. A page that is written more often is worth fetching.
	maxPageChanges = 8
	// At most 1/deferredPart of the capacity is deferred, which is what compaction may overlook.
	deferredPart = 64
	// deferredPerTick is the number of stubs whose pages are fetched on each tick.
	deferredPerTick = 256

	stubBytes   = 64
	changeBytes = 128
)

// stub stands for the entries of an evicted page that is being fetched or has deferred changes.
type stub struct {
	top     ids.Version // of the saved page
	filled  blockSet    // see page.filled; includes the changes
	plain   bool
	changes []pageChange // data only, oldest first
	// reserves is set by a guest's change. The page has to be fetched, and may then be impossible to
	// save. Replay reserves nothing, because it would have to fetch and save pages to make room.
	reserves bool
}

// size returns the memory that a stub is charged.
func (t *stub) size() int64 {
	n := stubBytes
	if t.reserves {
		n += pageBytes
	}
	for i := range t.changes {
		n += changeBytes + len(t.changes[i].sums) + len(t.changes[i].tags)
	}
	return int64(n)
}

// deferrals tracks the index's deferred changes.
type deferrals struct {
	deferred uint64      // blocks in all deferred changes
	stubs    []*page     // the pages that have them, oldest first; may include some that were fetched since
	replaced func(entry) // called for each entry that a deferred change replaces
}

// defers reports whether a change of data blocks in the page at position i of c would be deferred.
func (x *index) defers(c *chunk, i int) bool {
	if !x.evictedAt(c, i) {
		return false
	}
	_, plain := x.filledAt(c, i)
	return plain
}

// mayDefer is like defers, and also applies the limits on deferred changes to n more blocks.
func (s *Store) mayDefer(c *chunk, i int, n uint32) bool {
	x := &s.idx
	if !x.defers(c, i) || x.deferred+uint64(n) > s.capacity/deferredPart {
		return false
	}
	return c.pages[i].form != inMemory || len(x.unpack(c, i).stub.changes) < maxPageChanges
}

// wantForWrite names the pages without which a Write cannot or should not be staged.
func (s *Store) wantForWrite(c *chunk, q *wire.Request) {
	x := &s.idx
	for i, j := c.span(q.Block, q.Count); i < j; i++ {
		if x.evictedAt(c, i) && (!s.mayDefer(c, i, q.Count) || x.topAt(c, i) > q.Version) {
			x.wantAt(c, i)
		}
	}
}

// deferChange keeps w in the stub of the page at position i of c. It returns the number of new blocks.
func (x *index) deferChange(c *chunk, i int, w *pageChange) (added int32) {
	p := x.unpack(c, i)
	t := p.stub
	for j := w.first; j < w.first+w.n; j++ {
		if !t.filled.has(j) {
			t.filled[j/64] |= 1 << (j % 64)
			added++
		}
	}
	if len(t.changes) == 0 {
		x.stubs = append(x.stubs, p)
	}
	x.held -= p.size()
	t.changes = append(t.changes, pageChange{w.entry, w.first, w.n, slices.Clone(w.sums), slices.Clone(w.tags)})
	t.reserves = x.serving
	x.noteAdded(p, w)
	x.held += p.size()
	x.deferred += uint64(w.n)
	c.v.tagged = c.v.tagged || w.tags != nil
	p.top = max(p.top, w.version)
	x.changed(p)
	return added
}

// applyDeferred applies the changes of a page that has just been fetched.
func (x *index) applyDeferred(p *page, changes []pageChange) {
	for i := range changes {
		w := &changes[i]
		for j := range w.n {
			x.replaced(p.at(w.first + j))
		}
		x.noteReplaced(p, w)
		p.apply(w)
		x.deferred -= uint64(w.n)
	}
	for len(x.stubs) > 0 && x.stubs[0].stub == nil {
		x.stubs[0] = nil
		x.stubs = x.stubs[1:]
	}
}

// deferredAbove reports whether the page at position i of c is a stub whose changes include all its
// entries above a version.
func (x *index) deferredAbove(c *chunk, i int, than ids.Version) bool {
	if c.pages[i].form != inMemory {
		return false
	}
	t := x.table[c.pages[i].ref].stub
	return t != nil && t.top <= than
}

// pageAbove returns a page that has the entries above a version of the page at position i of c. It fetches
// none if the deferred changes suffice, and is then valid until *scratch is used again. That is the
// case after a kill, when the next writer lists the most recent writes while its guest waits.
func (x *index) pageAbove(c *chunk, i int, than ids.Version, scratch **slots) (*page, error) {
	if !x.deferredAbove(c, i, than) {
		return x.page(c, uint32(c.pages[i].n), false)
	}
	if *scratch == nil {
		*scratch = new(slots)
	}
	**scratch = slots{}
	p, changes := &page{c: c, slots: *scratch}, x.table[c.pages[i].ref].stub.changes
	for k := range changes {
		p.apply(&changes[k])
	}
	return p, nil
}

// fetchDeferred starts fetching the pages with the oldest deferred changes.
func (s *Store) fetchDeferred() {
	x := &s.idx
	for _, p := range x.stubs[:min(len(x.stubs), deferredPerTick)] {
		if _, fetching := x.fetching[p]; !fetching && p.stub != nil && (p.stub.reserves || !x.over()) {
			x.wantStub(p)
		}
	}
	s.awaitNothing()
}

// fetchNow fetches the pages of those that are stubs. It blocks, so only recovery calls it.
func (x *index) fetchNow(pages []*page) error {
	for _, p := range slices.Clone(pages) {
		if p.stub == nil {
			continue
		}
		if _, err := x.page(p.c, p.n, false); err != nil {
			return err
		}
	}
	return nil
}

// wantStub names p if it is a stub.
func (x *index) wantStub(p *page) {
	if p.stub != nil {
		x.want(p.c, ids.Block(p.n*pageBlocks), 1)
	}
}

// isData reports whether a block is data. It needs the block's page only if a write would.
func (x *index) isData(c *chunk, b ids.Block) (bool, error) {
	if i, ok := c.find(uint32(b) / pageBlocks); ok && x.defers(c, i) {
		return x.has(c, b), nil
	}
	e, err := x.get(c, b)
	return e.kind == kindData, err
}
