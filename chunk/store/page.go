// This file defines an index page in memory.

package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

const pageBlocks = 128

// entry locates the newest record of a block.
type entry struct {
	version ids.Version
	loc     uint64 // disk block of the data (but see compressed.go), or of the batch with the record; 0 if never written
	sum     uint32
	kind    kind
}

// slots holds the entries of one page as parallel arrays, to avoid padding.
type slots struct {
	version [pageBlocks]ids.Version
	loc     [pageBlocks]uint32
	sum     [pageBlocks]uint32
	kind    [pageBlocks]packedKind
}

// packedKind holds an entry's kind in its two low bits, and bits 32 to 37 of its location above them.
type packedKind uint8

func (e entry) packedKind() packedKind { return packedKind(e.kind) | packedKind(e.loc>>32)<<2 }

func (k packedKind) kind() kind { return kind(k & 3) }

// loc completes the low 32 bits of a location.
func (k packedKind) loc(low uint32) uint64 { return uint64(k>>2)<<32 | uint64(low) }

// put sets one entry.
func (s *slots) put(i uint32, e entry) {
	s.version[i], s.loc[i], s.sum[i], s.kind[i] = e.version, uint32(e.loc), e.sum, e.packedKind()
}

// maxExtents is enough for a page that was filled by writes of 64 KiB.
const maxExtents = 8

// extents holds the entries of a page that consists of data from a few writes. The blocks of an
// extent have one version, and are consecutive on the disk.
type extents struct {
	version [maxExtents]ids.Version
	loc     [maxExtents]uint32 // of the extent's first block
	kind    [maxExtents]packedKind
	end     [maxExtents]uint8 // ascending up to pageBlocks
	sum     [pageBlocks]uint32
}

func (x *extents) at(i uint32) entry {
	k, first := 0, uint32(0)
	for ; i >= uint32(x.end[k]); k++ {
		first = uint32(x.end[k])
	}
	return entry{x.version[k], x.kind[k].loc(x.loc[k]) + uint64(i-first), x.sum[i], kindData}
}

// extents returns the entries as extents, or nil if they do not have that form.
func (s *slots) extents() *extents {
	var x extents
	k, next := -1, uint64(0)
	for i := range uint8(pageBlocks) {
		if s.kind[i].kind() != kindData {
			return nil
		}
		loc := s.kind[i].loc(s.loc[i])
		if k < 0 || loc != next || s.version[i] != x.version[k] {
			if k++; k == maxExtents {
				return nil
			}
			x.version[k], x.loc[k], x.kind[k] = s.version[i], s.loc[i], s.kind[i]
		}
		x.end[k], next = i+1, loc+1
	}
	x.sum = s.sum
	return new(x) // a copy, so that only success allocates
}

// page holds the entries of pageBlocks consecutive blocks. At most one of slots and extents is set. With
// neither, the page is uniform: all its entries equal one.
type page struct {
	r       *region
	slots   *slots
	extents *extents
	tags    *[pageBlocks]wire.Tag // nil if no block is encrypted, and in a uniform page
	places  *[pageBlocks]place    // likewise, if none is compressed
	one     entry                 // never data

	prev, next *page  // in index.evictable, if listed
	n          uint32 // block / pageBlocks
	pins       int32  // waits that need the page (page_fetch.go)

	stub       bool // it is being fetched, and has no entries yet
	background bool // only to settle its deltas
	used       bool // touched since it last was the next to be evicted
	listed     bool
	evicted    bool
}

// The memory that the parts of a page take.
const (
	pageStructBytes = 120 // with its pointer in region.cached
	entryBytes      = 8 + 4 + 4 + 1
	pageBytes       = pageBlocks * entryBytes
	extentsBytes    = 640
	tagsBytes       = pageBlocks * tagBytes
)

// size returns the memory that the page takes.
func (p *page) size() int64 {
	n := int64(pageStructBytes)
	switch {
	case p.slots != nil:
		n += pageBytes
	case p.extents != nil:
		n += extentsBytes
	}
	if p.tags != nil {
		n += tagsBytes
	}
	if p.places != nil {
		n += pageBlocks * placeBytes
	}
	return n
}

func (p *page) uniform() bool { return p.slots == nil && p.extents == nil }

// at returns an entry of a page that is not a stub.
func (p *page) at(i uint32) entry {
	if s := p.slots; s != nil {
		return entry{s.version[i], s.kind[i].loc(s.loc[i]), s.sum[i], s.kind[i].kind()}
	}
	if p.extents != nil {
		return p.extents.at(i)
	}
	must(!p.stub, "an entry was read from an evicted page")
	return p.one
}

func (p *page) tag(i uint32) wire.Tag {
	if p.tags == nil {
		return wire.Tag{}
	}
	return p.tags[i]
}

func (p *page) setTag(i uint32, tag wire.Tag) {
	if p.tags == nil && tag != (wire.Tag{}) {
		p.tags = new([pageBlocks]wire.Tag)
	}
	if p.tags != nil {
		p.tags[i] = tag
	}
}

func (p *page) place(i uint32) place {
	if p.places == nil {
		return 0
	}
	return p.places[i]
}

func (p *page) setPlace(i uint32, at place) {
	if p.places == nil && at != 0 {
		p.places = new([pageBlocks]place)
	}
	if p.places != nil {
		p.places[i] = at
	}
}

// expanded returns the page's slots, or a copy of its entries in that form.
func (p *page) expanded() *slots {
	if p.slots != nil {
		return p.slots
	}
	s := &slots{}
	if p.uniform() && p.one == (entry{}) {
		return s
	}
	for i := range uint32(pageBlocks) {
		s.put(i, p.at(i))
	}
	return s
}

// compress replaces the page's slots with extents if it can.
func (p *page) compress() {
	if x := p.slots.extents(); x != nil {
		p.slots, p.extents = nil, x
	}
}

// blockSet has one bit for each block of a page.
type blockSet [pageBlocks / 64]uint64

var allBlocks = blockSet{^uint64(0), ^uint64(0)}

func (s blockSet) has(i uint32) bool { return s[i/64]>>(i%64)&1 != 0 }

func (s *blockSet) put(i uint32, set bool) {
	if s[i/64] &^= 1 << (i % 64); set {
		s[i/64] |= 1 << (i % 64)
	}
}

// filled returns the blocks that are not holes, and whether the page has no marks.
func (p *page) filled() (set blockSet, plain bool) {
	switch {
	case p.slots != nil:
		plain = true
		for i, k := range &p.slots.kind {
			set[i/64] |= uint64(min(k.kind(), 1)) << (i % 64) // kindHole is 0
			plain = plain && (k.kind() == kindData || k.loc(p.slots.loc[i]) == 0)
		}
		return set, plain
	case p.extents != nil:
		return allBlocks, true
	case p.one.kind == kindHole:
		return blockSet{}, p.one.loc == 0
	}
	return allBlocks, false
}

// pageChange is the part of a record that concerns one page.
type pageChange struct {
	entry                     // of the first block, without its checksum
	first, n           uint32 // the blocks, within the page
	sums, tags, places []byte // as in the record
	replaces           uint64 // for a copy, the location of its first block's original; otherwise 0
}

// marksPage reports whether the change makes its page uniform.
func (w *pageChange) marksPage() bool { return w.n == pageBlocks && w.kind != kindData }

// entryAt returns the entry of the change's block j.
func (w *pageChange) entryAt(j uint32) entry {
	e := w.entry
	if e.kind == kindData {
		e.loc, e.sum = e.loc+uint64(j), le.Uint32(w.sums[sumBytes*j:])
	}
	return e
}

func (w *pageChange) tagAt(j uint32) wire.Tag {
	if w.tags == nil {
		return wire.Tag{}
	}
	return wire.Tag(w.tags[tagBytes*j:])
}

func (w *pageChange) placeAt(j uint32) place {
	if w.places == nil {
		return 0
	}
	return place(le.Uint32(w.places[placeBytes*j:]))
}

// changeAt returns the part of r from its block i to the end of that block's page. loc is as in
// Store.index.
func (r *record) changeAt(i uint32, loc uint64) pageChange {
	w := pageChange{version: ids.Version(r.version), loc: loc, kind: r.kind, first: (r.block + i) % pageBlocks}
	w.n = min(pageBlocks-w.first, r.count-i)
	if r.kind == kindData {
		w.loc += uint64(i)
		w.sums = r.payload[sumBytes*i:][:sumBytes*w.n]
	}
	if r.tagged() {
		w.tags = r.payload[sumBytes*r.count+tagBytes*i:][:tagBytes*w.n]
	} else if r.compressed() {
		w.places = r.payload[sumBytes*r.count+placeBytes*i:][:placeBytes*w.n]
	}
	return w
}

// apply changes the entries of a page that is not a stub.
func (p *page) apply(w *pageChange) {
	if w.marksPage() {
		p.slots, p.extents, p.tags, p.places, p.one = nil, nil, nil, nil, w.entry
		return
	}
	p.slots, p.extents = p.expanded(), nil
	if p.fill(w); w.n >= pageBlocks/maxExtents || w.first+w.n == pageBlocks { // other writes rarely complete the extents
		p.compress()
	}
}

// fill is apply for a page that has slots, and keeps them.
func (p *page) fill(w *pageChange) {
	for j := range w.n {
		if p.slots.put(w.first+j, w.entryAt(j)); w.tags != nil || p.tags != nil {
			p.setTag(w.first+j, w.tagAt(j))
		}
		p.setPlace(w.first+j, w.placeAt(j))
	}
}
