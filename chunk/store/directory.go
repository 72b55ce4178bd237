// This file implements the directory, the part of the index that stays in memory. It has no pointers,
// so the garbage collector does not scan it.

package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// directory lists the pages of a chunk that were ever written or trimmed.
type directory struct {
	pages []summary // sorted by n
	// details is nil while no page needs one, as in a chunk that is full of data. Otherwise it is
	// parallel to pages.
	details []blockSet
}

// summary describes a page. While the page is in memory, only n and ref are valid.
type summary struct {
	top  ids.Version
	ref  uint32 // in memory: the place in index.table; evicted: the low half of the saved page's hash
	n    uint16
	form form
	data uint8 // blocks
}

// packedPage is all that the directory keeps of a page that is not in memory.
type packedPage struct {
	summary
	details blockSet
}

// form says where a page's entries are, and what its details mean. Summaries store these values.
type form uint8

const (
	inMemory      form = iota
	packedUniform      // the details are the version, and the location and kind, of all its entries
	evictedFull        // all its blocks are data
	evictedPlain       // the details are its data blocks, and the rest are holes
	evictedMixed       // the details are the blocks that are not holes, and some are not data
)

// find returns the position of page n, or else that of the next page.
func (d *directory) find(n uint32) (i int, ok bool) {
	if int(n) < len(d.pages) && uint32(d.pages[n].n) == n {
		return int(n), true
	}
	return slices.BinarySearchFunc(d.pages, n, func(s summary, n uint32) int { return cmp.Compare(uint32(s.n), n) })
}

// span returns the positions [i, j) of the pages that cover n blocks from b on.
func (d *directory) span(b ids.Block, n uint32) (i, j int) {
	i, _ = d.find(uint32(b) / pageBlocks)
	j, _ = d.find((uint32(b) + n + pageBlocks - 1) / pageBlocks)
	return i, j
}

// next returns b if its page exists, or else the first block of the next page, or else end.
func (d *directory) next(b ids.Block) ids.Block {
	if i, _ := d.find(uint32(b) / pageBlocks); i < len(d.pages) {
		return max(b, ids.Block(d.pages[i].n)*pageBlocks)
	}
	return max(b, d.end())
}

// end returns the first block after the last page.
func (d *directory) end() ids.Block {
	if len(d.pages) == 0 {
		return 0
	}
	return (ids.Block(d.pages[len(d.pages)-1].n) + 1) * pageBlocks
}

// insert adds page n at position i.
func (d *directory) insert(i int, n uint32) {
	d.pages = slices.Insert(withRoom(d.pages), i, summary{n: uint16(n)})
	if d.details != nil {
		d.details = slices.Insert(withRoom(d.details), i, blockSet{})
	}
}

// withRoom returns s with room for another element. It wastes less than append, and nothing in a
// complete chunk.
func withRoom[T any](s []T) []T {
	n := len(s)
	if n < cap(s) {
		return s
	}
	return append(make([]T, 0, min(n+n/8+1, (n/chunkPages+1)*chunkPages)), s...)
}

// removeLast removes the last page.
func (d *directory) removeLast() {
	d.pages = d.pages[:len(d.pages)-1]
	if d.details != nil {
		d.details = d.details[:len(d.pages)]
	}
}

// packed returns the packed form of a page that is not a stub, and has just been saved or loaded.
func (p *page) packed() packedPage {
	s := packedPage{summary: summary{top: p.top, ref: uint32(p.hash), n: uint16(p.n), data: p.dataBlocks()}}
	var plain bool
	switch s.details, plain = p.filled(); {
	case p.uniform():
		s.form, s.details = packedUniform, blockSet{uint64(p.one.version), p.one.loc<<8 | uint64(p.one.kind)}
	case !plain:
		s.form = evictedMixed
	case s.details != allBlocks:
		s.form = evictedPlain
	default:
		s.form = evictedFull
	}
	return s
}

// put sets position i.
func (d *directory) put(i int, p packedPage) {
	if d.pages[i] = p.summary; p.form == evictedFull {
		return
	}
	if d.details == nil {
		d.details = make([]blockSet, len(d.pages), cap(d.pages))
	}
	d.details[i] = p.details
}

// packedAt returns position i, which must not refer to a page in memory.
func (d *directory) packedAt(i int) packedPage {
	if d.pages[i].form == evictedFull {
		return packedPage{d.pages[i], allBlocks}
	}
	return packedPage{d.pages[i], d.details[i]}
}

// uniformEntry returns the entries of a packedUniform page.
func (p packedPage) uniformEntry() entry {
	return entry{version: ids.Version(p.details[0]), loc: p.details[1] >> 8, kind: kind(p.details[1] & 0xff)}
}

// The following methods answer for the page at position i of c, wherever its entries are.

// filledAt is page.filled.
func (x *index) filledAt(c *chunk, i int) (set blockSet, plain bool) {
	switch s := c.pages[i]; s.form {
	case inMemory:
		return x.table[s.ref].filled()
	case packedUniform:
		return (&page{one: c.packedAt(i).uniformEntry()}).filled()
	case evictedFull:
		return allBlocks, true
	default:
		return c.details[i], s.form == evictedPlain
	}
}

// topAt returns page.top.
func (x *index) topAt(c *chunk, i int) ids.Version {
	if s := c.pages[i]; s.form == inMemory {
		return x.table[s.ref].top
	}
	return c.pages[i].top
}

// uniformAt is page.uniform.
func (x *index) uniformAt(c *chunk, i int) bool {
	if s := c.pages[i]; s.form == inMemory {
		return x.table[s.ref].uniform()
	}
	return c.pages[i].form == packedUniform
}

// evictedAt reports whether the entries have to be fetched.
func (x *index) evictedAt(c *chunk, i int) bool {
	if s := c.pages[i]; s.form == inMemory {
		return x.table[s.ref].stub != nil
	}
	return c.pages[i].form != packedUniform
}

// nonHoles returns the blocks of page n that are not holes. It fetches no page.
func (x *index) nonHoles(c *chunk, n uint32) (set blockSet) {
	if i, ok := c.find(n); ok {
		set, _ = x.filledAt(c, i)
	}
	return set
}

// has reports whether a block is not a hole. It fetches no page.
func (x *index) has(c *chunk, b ids.Block) bool {
	i, ok := c.find(uint32(b) / pageBlocks)
	if !ok {
		return false
	}
	if s := c.pages[i]; s.form == inMemory && x.table[s.ref].stub == nil {
		return x.table[s.ref].at(uint32(b)%pageBlocks).kind != kindHole
	}
	set, _ := x.filledAt(c, i)
	return set.has(uint32(b) % pageBlocks)
}

// empty reports whether every block of c is a hole. It fetches no page.
func (x *index) empty(c *chunk) bool {
	for i := range c.pages {
		if set, _ := x.filledAt(c, i); set != (blockSet{}) {
			return false
		}
	}
	return true
}
