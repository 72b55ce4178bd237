// This file implements the index, which maps each block to its newest record in the log. The index
// consists of pages (page.go). Each has a summary in the directory (directory.go). Its entries are in
// memory, or in Pages (index_pages.go), from where they are fetched on demand (page_fetch.go).

package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// index manages the pages in memory. It evicts saved pages to keep held below limit, and admits no
// change while held is a quarter above it. Without Pages, everything stays in memory.
//
// A changed page is queued once. take builds a batch from the oldest queued pages, and saved
// completes it. count and sum describe the content of Pages once the batch in flight is saved.
type index struct {
	limit     int64
	pages     Pages
	mark      uint64   // the store's mark
	blocks    uint64   // size of the disk
	table     []*page  // the pages in memory
	held      int64    // the sum of their sizes
	evictable pageList // those that are clean and not pinned, next victim first
	evicted   int64    // pages whose entries are only in Pages
	misses    uint64   // pages fetched
	fetcher
	deferrals
	summaries

	loadedAt uint64 // version of the checkpoint, if it was loaded from its summaries
	damaged  bool   // a fetch has failed

	existing    int64 // pages in any state
	reserved    int64 // see reservePages
	maxExisting int64 // see Store.LimitMemory; 0 for no limit

	queue     []*page    // dirty pages, oldest change first
	deletions []deletion // dropped pages; deleted before any page in queue is saved
	batch     []*page    // pages in flight
	deleting  []deletion // deletions in flight
	busy      bool
	gathering bool   // the stubs of the next batch are being fetched
	broken    error  // error of the last batch, until the next retry
	failing   bool   // the last batch failed
	at        uint64 // version of the last batch
	count     uint64 // number of pages
	sum       uint64 // sum of their hashes

	pagesOut, deletionsOut uint64 // totals taken from queue and deletions
}

// deletion is a page to delete from Pages. counted is set if count and sum include it.
type deletion struct {
	key     []byte
	hash    uint64
	counted bool
}

// page returns page n of c with its entries. It returns nil if the page does not exist and create is
// false. It blocks to fetch an evicted page, which callers avoid with want.
func (x *index) page(c *chunk, n uint32, create bool) (*page, error) {
	i, ok := c.find(n)
	if !ok && !create {
		return nil, nil
	}
	if !ok {
		x.add(i, &page{c: c, n: n})
	}
	p := x.unpack(c, i)
	if p.used = true; p.stub == nil {
		return p, nil
	}
	b, err := x.pages.Get(p.key(), x.versionOf(p))
	if err := x.restore(p, b, err); err != nil {
		return nil, err
	}
	return p, nil
}

// versionOf returns the version at which a page is fetched.
func (x *index) versionOf(p *page) uint64 {
	if p.superseded {
		return x.loadedAt
	}
	return Newest
}

// addEvicted appends a page that is only in Pages to its chunk.
func (x *index) addEvicted(c *chunk, p packedPage) {
	c.insert(len(c.pages), uint32(p.n))
	c.put(len(c.pages)-1, p)
	if x.existing++; p.form != packedUniform {
		x.evicted++
	}
}

// add inserts a new page at position i of its chunk.
func (x *index) add(i int, p *page) {
	p.c.insert(i, p.n)
	x.existing++
	x.hold(i, p)
}

// hold makes position i of p's chunk refer to p.
func (x *index) hold(i int, p *page) {
	p.place = uint32(len(x.table))
	p.c.pages[i] = summary{ref: p.place, n: uint16(p.n)}
	x.table = append(x.table, p)
	x.held += p.size()
	x.relist(p)
}

// release removes a page from memory.
func (x *index) release(p *page) {
	last := x.table[len(x.table)-1]
	i, _ := last.c.find(last.n)
	x.table[p.place], last.place, last.c.pages[i].ref = last, p.place, p.place
	x.table[len(x.table)-1] = nil
	x.table = x.table[:len(x.table)-1]
	x.held -= p.size()
	x.evictable.remove(p)
}

// unpack returns the page at position i of c. That is a stub if the page is evicted.
func (x *index) unpack(c *chunk, i int) *page {
	s := c.pages[i]
	if s.form == inMemory {
		return x.table[s.ref]
	}
	p := &page{c: c, n: uint32(s.n), top: s.top, hash: uint64(s.ref), saved: c.packedAt(i), known: true, clean: true}
	if s.form == packedUniform {
		p.one = p.saved.uniformEntry()
		key := p.key()
		p.hash = pageHash(x.mark, key, p.encode(key))
	} else {
		p.stub = &stub{top: s.top}
		p.stub.filled, p.stub.plain = x.filledAt(c, i)
	}
	x.hold(i, p)
	return p
}

// evict leaves only the summary of a page that Pages has.
func (x *index) evict(p *page) {
	if p.slots != nil || p.extents != nil {
		x.evicted++
	}
	x.release(p)
	i, _ := p.c.find(p.n)
	p.c.put(i, p.saved)
}

// restore gives a stub its entries, from the result of a fetch.
func (x *index) restore(p *page, b []byte, err error) error {
	if err != nil {
		return x.distrust(status.Errorf(status.IO, "fetch an index page: %w", err))
	}
	key, saved := p.key(), page{}
	hash := pageHash(x.mark, key, b)
	if uint32(hash) != uint32(p.hash) || saved.decode(key, b, x.blocks) != nil || saved.top != p.stub.top { // damaged or outdated
		return x.distrust(errPage)
	}
	changes := p.stub.changes
	x.held -= p.size()
	p.stub, p.slots, p.extents, p.tags, p.hash = nil, saved.slots, saved.extents, saved.tags, hash
	x.applyDeferred(p, changes)
	x.held += p.size()
	x.evicted--
	x.misses++
	return nil
}

// distrust makes the next Open validate every page, and returns err.
func (x *index) distrust(err error) error {
	if !x.damaged {
		x.damaged = true
		x.pages.Distrust()
	}
	return err
}

// get returns the entry of one block.
func (x *index) get(c *chunk, b ids.Block) (entry, error) {
	p, err := x.page(c, uint32(b)/pageBlocks, false)
	if p == nil || err != nil {
		return entry{}, err
	}
	return p.at(uint32(b) % pageBlocks), nil
}

// tag returns the tag of one block, which is zero if the block is unencrypted.
func (x *index) tag(c *chunk, b ids.Block) (wire.Tag, error) {
	if !c.v.tagged {
		return wire.Tag{}, nil
	}
	p, err := x.page(c, uint32(b)/pageBlocks, false)
	if p == nil || err != nil {
		return wire.Tag{}, err
	}
	return p.tag(uint32(b) % pageBlocks), nil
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

// apply changes the entries of a page that is not a stub.
func (x *index) apply(p *page, w *pageChange) {
	x.held -= p.size()
	x.noteReplaced(p, w)
	x.noteAdded(p, w)
	p.apply(w)
	x.held += p.size()
	x.changed(p)
}

// changed queues a page to be saved.
func (x *index) changed(p *page) {
	p.clean = false
	x.evictable.remove(p)
	if !p.queue && x.pages != nil {
		p.queue = true
		x.queue = append(x.queue, p)
	}
}

// drop discards the last page of a chunk.
func (x *index) drop(p *page) {
	x.release(p)
	x.noteSaved(p)
	p.c.removeLast()
	p.slots, p.extents, p.tags, p.dead = nil, nil, nil, true
	x.existing--
	if p.known {
		x.deletions = append(x.deletions, deletion{p.key(), p.hash, true})
	}
}

// over reports whether resident pages exceed the limit.
func (x *index) over() bool { return x.pages != nil && x.held > x.limit }

// full reports whether changes must wait until pages are saved. While saving fails, new blocks are
// rejected (see short), and overwrites may use much more memory before they wait too.
func (x *index) full() bool {
	most := x.limit + x.limit/4
	if x.failing {
		most = max(most, x.limit+(unsavedLimits-1)*min(x.limit, DefaultIndexBytes))
	}
	// Pinned pages do not count. A write would otherwise fetch its page, wait because of it, and lose it again.
	pinned := int64(x.pinned) * (pageStructBytes + pageBytes + tagsBytes)
	return x.pages != nil && x.held-pinned-64*pageBytes > most && (x.busy || len(x.queue) > 0)
}

// unsavedLimits is the multiple of its limit that the index may use while no page can be saved. A
// large index gets less, because the machine would not have that much memory to spare.
const unsavedLimits = 8

// short reports whether new blocks must be rejected, because pages cannot be saved and memory is
// exhausted.
func (x *index) short() bool { return x.failing && x.over() }

// trim evicts pages until the rest fit, or it has examined steps of them. A page that was used gets a
// second chance. trim runs between requests, so no page is evicted while in use.
func (x *index) trim(steps int) {
	for ; steps > 0 && x.over() && x.evictable.first != nil; steps-- {
		p := x.evictable.first
		if !p.used {
			x.evict(p)
			continue
		}
		p.used = false
		x.evictable.remove(p)
		x.evictable.add(p)
	}
}

// trimSteps is how many pages trim examines after a request.
const trimSteps = 256

// round returns enough steps to evict every evictable page.
func (x *index) round() int { return 2 * len(x.table) }

// relist updates whether a page is evictable.
func (x *index) relist(p *page) {
	if p.clean && p.pins == 0 && !p.dead {
		x.evictable.add(p)
	} else {
		x.evictable.remove(p)
	}
}

// pageList is a queue of pages, linked through their prev and next.
type pageList struct{ first, last *page }

func (l *pageList) add(p *page) {
	if p.listed {
		return
	}
	if p.listed, p.prev = true, l.last; l.last == nil {
		l.first = p
	} else {
		l.last.next = p
	}
	l.last = p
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

// take builds the next batch of at most n pages and assigns it a version. Deletions go first, in
// batches of their own, because a page with the same key may be recreated. A batch ends before a stub.
func (x *index) take(n int) []SavedPage {
	batch := make([]SavedPage, 0, min(n, max(len(x.deletions), len(x.queue))))
	x.batch, x.deleting = x.batch[:0], nil
	if m := min(n, len(x.deletions)); m > 0 {
		x.deleting, x.deletions = x.deletions[:m:m], x.deletions[m:]
		if x.deletionsOut += uint64(m); len(x.deletions) == 0 {
			x.deletions = nil // an empty slice would keep all the keys
		}
		for _, g := range x.deleting {
			if g.counted {
				x.sum -= g.hash
				x.count--
			}
			batch = append(batch, SavedPage{Key: g.key})
		}
	}
	for len(x.deleting) == 0 && len(x.queue) > 0 && len(batch) < n && x.queue[0].stub == nil {
		p := x.queue[0]
		x.queue[0] = nil
		x.queue = x.queue[1:]
		x.pagesOut++
		p.queue = false
		if !p.dead {
			batch = append(batch, x.encode(p))
		}
	}
	x.busy = true
	x.at++
	return x.withJournal(batch)
}

func (x *index) encode(p *page) SavedPage {
	key := p.key()
	s := SavedPage{key, p.encode(key)}
	if p.known {
		x.sum -= p.hash
		x.count--
	}
	p.hash, p.known = pageHash(x.mark, s.Key, s.Page), true
	p.saved = p.packed()
	x.held -= p.size()
	x.noteSaved(p)
	x.held += p.size()
	x.sum += p.hash
	x.count++
	x.batch = append(x.batch, p)
	return s
}

// saved completes the batch in flight. If it failed, its pages are queued again.
func (x *index) saved(err error) {
	x.busy, x.broken, x.failing = false, err, err != nil
	x.summariesSaved(err)
	if err != nil {
		for i := range x.deleting {
			x.deleting[i].counted = false
		}
		x.deletions = append(x.deleting, x.deletions...)
	}
	for i, p := range x.batch {
		if p.clean = err == nil && !p.queue; err != nil && !p.dead {
			x.changed(p)
		}
		x.relist(p)
		x.batch[i] = nil
	}
	x.deleting = nil
}
