// This file implements the index, which maps each block to its newest record in the log.
//
// The index consists of pages (page.go). A page is its base, which is how it was last merged, and its
// deltas, which are the changes since (region.go). The directory (directory.go) and all deltas stay in
// memory. Bases are on the store's disk (index_area.go). A cache holds the entries of pages that were
// fetched (page_fetch.go), with their deltas applied, so it can evict any of them at once.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// index is the state of the index. Cached pages and deltas share one limit. Without a place for bases,
// nothing is merged, and the deltas grow with the data.
type index struct {
	s *Store

	limit     int64
	held      int64    // memory of the cached pages
	evictable pageList // those that are neither pinned nor stubs, next victim first
	misses    uint64   // pages fetched
	fetcher

	deltaMemory    int64
	unsettled      uint64    // deltas
	markMemory     int64     // of the deltas for marks that were added since the last checkpoint began
	changed        []*region // those that need a merge, oldest first; may include some that do not
	droppedChanged int       // at most so many of them were dropped
	merger

	existing    int64 // pages
	stored      int64 // pages whose base is not uniform
	reserved    int64 // see reservePages
	maxExisting int64 // see Store.LimitMemory; 0 for no limit
}

var errUnnamed = status.Errorf(status.Internal, "an index page was used without being fetched")

// pageAt returns the entries of the page at position i of c. While the store serves, one that has to be
// fetched must have been named with want. Recovery blocks to fetch it.
func (x *index) pageAt(c *chunk, i int) (*page, error) {
	r, n := c.regionAt(i), uint32(c.pages[i].n)
	if p := r.resident(n); p != nil {
		return p, nil
	}
	from := &page{one: c.baseAt(i).one()}
	if c.pages[i].form != baseUniform {
		if x.serving {
			return nil, errUnnamed
		}
		var err error
		if from, err = x.s.fetchNow(r, i); err != nil {
			return nil, err
		}
	}
	p := x.addStub(r, n)
	x.restore(p, from)
	return p, nil
}

// addStub adds a page without entries to the cache.
func (x *index) addStub(r *region, n uint32) *page {
	p := &page{r: r, n: n, stub: true}
	r.cached = slices.Insert(r.cached, r.cachedSet.rank(n), p)
	r.cachedSet |= pageBit(n)
	x.held += p.size()
	return p
}

// restore gives a stub the entries of its base and its deltas, which it settles.
func (x *index) restore(p, from *page) {
	r := p.r
	x.held -= p.size()
	p.stub, p.slots, p.extents, p.tags, p.places, p.one = false, from.slots, from.extents, from.tags, from.places, from.one
	if !p.uniform() {
		if x.misses++; !x.serving || r.c.leaving {
			x.s.clearDangling(p)
		}
	}
	for k, hi := r.deltasOf(p.n, 0, pageBlocks); k < hi && r.unsettled > 0; k++ {
		if d := &r.deltas[k]; d.unsettled {
			if old := p.at(uint32(d.block) % pageBlocks); old.kind == kindData && old.loc != d.entry().loc && x.s.sameUse(old.loc, r.asOf) {
				x.s.uncount(old, p.place(uint32(d.block)%pageBlocks))
			}
			x.settle(r, k)
		}
	}
	if r.overlay(p, p.n); p.slots != nil {
		p.compress()
	}
	x.held += p.size()
	x.relist(p)
}

// evict removes a page from the cache.
func (x *index) evict(p *page) {
	r, k := p.r, p.r.cachedSet.rank(p.n)
	r.cached = slices.Delete(r.cached, k, k+1)
	if r.cachedSet &^= pageBit(p.n); r.cachedSet == 0 {
		r.cached = nil
	}
	x.held -= p.size()
	x.evictable.remove(p)
	p.evicted = true
}

// peek returns the entry and tag of a block, if they are known without a fetch.
func (x *index) peek(c *chunk, b ids.Block) (e entry, tag wire.Tag, known bool) {
	n, j := uint32(b)/pageBlocks, uint32(b)%pageBlocks
	i, ok := c.find(n)
	if !ok {
		return e, tag, true
	}
	r := c.regionAt(i)
	if p := r.resident(n); p != nil {
		p.used = true
		return p.at(j), p.tag(j), true
	}
	if lo, hi := r.deltasOf(n, j, 1); lo < hi {
		return r.deltas[lo].entry(), r.tag(lo), true
	}
	base := c.baseAt(i)
	if base.form == baseUniform {
		return base.one(), tag, true
	}
	return e, tag, base.form == basePlain && !base.details.has(j)
}

// lookUp returns the entry and tag of a block. It needs the page like pageAt.
func (x *index) lookUp(c *chunk, b ids.Block) (entry, wire.Tag, error) {
	if e, tag, known := x.peek(c, b); known {
		return e, tag, nil
	}
	i, _ := c.find(uint32(b) / pageBlocks)
	p, err := x.pageAt(c, i)
	if err != nil {
		return entry{}, wire.Tag{}, err
	}
	return p.at(uint32(b) % pageBlocks), p.tag(uint32(b) % pageBlocks), nil
}

// get returns the entry of one block.
func (x *index) get(c *chunk, b ids.Block) (entry, error) {
	e, _, err := x.lookUp(c, b)
	return e, err
}

// tag returns the tag of one block, which is zero if the block is unencrypted.
func (x *index) tag(c *chunk, b ids.Block) (tag wire.Tag, err error) {
	if c.v.tagged {
		_, tag, err = x.lookUp(c, b)
	}
	return tag, err
}

// tags returns the tags of consecutive blocks.
func (x *index) tags(c *chunk, b ids.Block, n int) (out tags, err error) {
	for i := 0; i < n && c.v.tagged; i++ {
		t, err := x.tag(c, b+ids.Block(i))
		if err != nil {
			return nil, err
		}
		if out == nil && t != (wire.Tag{}) {
			out = make(tags, n)
		}
		if out != nil {
			out[i] = t
		}
	}
	return out, nil
}

// entries copies the entries of consecutive blocks. It names the pages that it lacks, and then returns errMiss.
func (x *index) entries(c *chunk, b ids.Block, es []entry) error {
	clear(es)
	for i, end := c.span(b, uint32(len(es))); i < end; i++ {
		n := uint32(c.pages[i].n)
		p := c.regionAt(i).resident(n)
		for at, known := max(b, ids.Block(n*pageBlocks)), true; known && at < min(b+ids.Block(len(es)), ids.Block((n+1)*pageBlocks)); at++ {
			if p != nil {
				es[at-b], p.used = p.at(uint32(at)%pageBlocks), true
			} else if es[at-b], _, known = x.peek(c, at); !known {
				x.wantAt(c, i)
			}
		}
	}
	return x.miss()
}

// The following methods fetch no page.

// filledAt returns the blocks of the page at position i of c that are not holes.
func (x *index) filledAt(c *chunk, i int) blockSet {
	set, r := c.baseAt(i).filled(), c.regionAt(i)
	for k, hi := r.deltasOf(uint32(c.pages[i].n), 0, pageBlocks); k < hi; k++ {
		set.put(uint32(r.deltas[k].block)%pageBlocks, r.deltas[k].kind.kind() != kindHole)
	}
	return set
}

// uniformAt reports whether the page at position i of c has the same entry for all blocks.
func (x *index) uniformAt(c *chunk, i int) bool {
	if c.pages[i].form != baseUniform {
		return false
	}
	lo, hi := c.regionAt(i).deltasOf(uint32(c.pages[i].n), 0, pageBlocks)
	return lo == hi
}

// evictedAt reports whether the page at position i of c would have to be fetched.
func (x *index) evictedAt(c *chunk, i int) bool {
	return c.pages[i].form != baseUniform && c.regionAt(i).resident(uint32(c.pages[i].n)) == nil
}

// nonHoles returns the blocks of page n that are not holes.
func (x *index) nonHoles(c *chunk, n uint32) (set blockSet) {
	if i, ok := c.find(n); ok {
		set = x.filledAt(c, i)
	}
	return set
}

// has reports whether a block is not a hole.
func (x *index) has(c *chunk, b ids.Block) bool {
	if e, _, known := x.peek(c, b); known {
		return e.kind != kindHole
	}
	i, _ := c.find(uint32(b) / pageBlocks)
	return c.baseAt(i).filled().has(uint32(b) % pageBlocks)
}

// isData reports whether a block is data. It takes a tombstone in an evicted page for data.
func (x *index) isData(c *chunk, b ids.Block) bool {
	if e, _, known := x.peek(c, b); known {
		return e.kind == kindData
	}
	return x.has(c, b)
}

// empty reports whether every block of c is a hole.
func (x *index) empty(c *chunk) bool {
	for i := range c.pages {
		if x.filledAt(c, i) != (blockSet{}) {
			return false
		}
	}
	return true
}

// memory returns what the cached pages and the deltas take.
func (x *index) memory() int64 { return x.held + x.deltaMemory }

// trim evicts pages until the rest fit, or it has examined steps of them. A page that was used gets a
// second chance. trim runs between requests, so no page is evicted while in use.
func (x *index) trim(steps int) {
	if x.memory() > x.limit {
		x.evictSome(steps)
	}
}

func (x *index) evictSome(steps int) {
	for ; steps > 0 && x.memory() > x.limit && x.evictable.first != nil; steps-- {
		p := x.evictable.first
		if !p.used {
			x.evict(p)
			continue
		}
		p.used = false
		x.evictable.remove(p)
		x.evictable.addLast(p)
	}
}

// trimSteps is how many pages trim examines after a request.
const trimSteps = 512

// trimAll is trim without a limit.
func (x *index) trimAll() { x.trim(2 * int(x.held/pageStructBytes)) }

// relist updates whether a page is evictable. One that only background work has needed goes first.
func (x *index) relist(p *page) {
	switch {
	case p.stub || p.pins > 0 || p.evicted:
		x.evictable.remove(p)
	case p.listed:
	case p.used:
		x.evictable.addLast(p)
	default:
		x.evictable.addFirst(p)
	}
}

// pageList is a queue of pages, linked through their prev and next.
type pageList struct{ first, last *page }

func (l *pageList) addLast(p *page) {
	if p.listed, p.prev = true, l.last; l.last == nil {
		l.first = p
	} else {
		l.last.next = p
	}
	l.last = p
}

func (l *pageList) addFirst(p *page) {
	if p.listed, p.next = true, l.first; l.first == nil {
		l.last = p
	} else {
		l.first.prev = p
	}
	l.first = p
}

func (l *pageList) remove(p *page) {
	if !p.listed {
		return
	}
	if p.prev == nil {
		l.first = p.next
	} else {
		p.prev.next = p.next
	}
	if p.next == nil {
		l.last = p.prev
	} else {
		p.next.prev = p.prev
	}
	p.listed, p.prev, p.next = false, nil, nil
}
