// This file implements the directory, which stays in memory. It has no pointers, so the garbage
// collector does not scan it.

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

// summary describes a page. form and ref describe its base, which lacks the deltas.
type summary struct {
	top  ids.Version // ≥ every version that the page has had
	ref  pageSlice
	n    uint16
	form form
	data uint8 // blocks
}

// pageSlice is the offset and size of a stored page in the blob of its region.
type pageSlice uint32

const pageSizeBits = 14

func (s pageSlice) offset() uint32 { return uint32(s >> pageSizeBits) }
func (s pageSlice) size() uint32   { return uint32(s & (1<<pageSizeBits - 1)) }

// base is all that the directory knows of a page as it was last merged.
type base struct {
	form    form
	ref     pageSlice
	details blockSet
}

// form says what the details of a base mean. The journal stores these values.
type form uint8

const (
	baseUniform form = iota // the version, and the location and kind, of all its entries; nothing else is stored
	baseFull                // nothing: all its blocks are data
	basePlain               // its data blocks; the rest were never written
	baseMixed               // the blocks that are not holes; some entries are marks
)

func uniformBase(e entry) base {
	return base{details: blockSet{uint64(e.version), e.loc<<8 | uint64(e.kind)}}
}

// one returns the entries of a uniform base.
func (b base) one() entry {
	return entry{version: ids.Version(b.details[0]), loc: b.details[1] >> 8, kind: kind(b.details[1] & 0xff)}
}

// filled returns the blocks that are not holes.
func (b base) filled() blockSet {
	switch {
	case b.form == baseUniform && b.one().kind == kindHole:
		return blockSet{}
	case b.form == baseUniform || b.form == baseFull:
		return allBlocks
	}
	return b.details
}

// asBase describes the entries of a page.
func (p *page) asBase() base {
	switch filled, plain := p.filled(); {
	case p.uniform():
		return uniformBase(p.one)
	case !plain:
		return base{form: baseMixed, details: filled}
	case filled != allBlocks:
		return base{form: basePlain, details: filled}
	}
	return base{form: baseFull}
}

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

// insert adds page n, which was never written, at position i.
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

// remove removes the positions [i, j).
func (d *directory) remove(i, j int) {
	if d.pages = slices.Delete(d.pages, i, j); d.details != nil {
		d.details = slices.Delete(d.details, i, j)
	}
}

func (d *directory) baseAt(i int) base {
	b := base{form: d.pages[i].form, ref: d.pages[i].ref}
	if d.details != nil {
		b.details = d.details[i]
	}
	return b
}

func (d *directory) setBase(i int, b base) {
	d.pages[i].form, d.pages[i].ref = b.form, b.ref
	if d.details == nil && b.details != (blockSet{}) {
		d.details = make([]blockSet, len(d.pages), cap(d.pages))
	}
	if d.details != nil {
		d.details[i] = b.details
	}
}

// trimDetails frees the details if no page needs them any more.
func (d *directory) trimDetails() {
	if !slices.ContainsFunc(d.details, func(s blockSet) bool { return s != blockSet{} }) {
		d.details = nil
	}
}
