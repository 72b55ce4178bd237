// This file defines how entries and pages are encoded in the index area.

package store

import (
	"encoding/binary"
	"math"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// A change describes consecutive blocks of one page that have the same version and kind. Data is consecutive
// on the disk, and marks have the same location. Numbers without a width are unsigned varints.
//
//	flags u8 | [skipped blocks] | [blocks - 1, u8] | version | location | data: checksums u32 | [tags, 16 bytes each]
//	| compressed data: places u32
//
// The two low bits of the flags are the kind. A list of changes ascends, and each starts where the previous
// one ends, after the skipped blocks. A stored page is such a list without the blocks that were never
// written, and a checksum u32.
const (
	changeSkips = 4 << iota
	changeLong
	changeTagged
	changeUnsettled
	changeFlags = 2*changeUnsettled - 1
)

// maxRegionBytes bounds the pages of a region, and its record in the journal.
const maxRegionBytes = regionBlocks*(1+2+binary.MaxVarintLen64+6+sumBytes+tagBytes) + regionPages*64

// appendChange encodes w after some skipped blocks.
func appendChange(b []byte, w *pageChange, skipped uint32, unsettled bool) []byte {
	return append(append(append(appendChangeHead(b, w.entry, w.n, skipped, w.tags != nil, unsettled), w.sums...), w.tags...), w.places...)
}

func appendChangeHead(b []byte, e entry, n, skipped uint32, tagged, unsettled bool) []byte {
	flags := byte(e.kind) | flagIf(skipped > 0, changeSkips) | flagIf(n > 1, changeLong) | flagIf(tagged, changeTagged) | flagIf(unsettled, changeUnsettled)
	if b = append(b, flags); skipped > 0 {
		b = binary.AppendUvarint(b, uint64(skipped))
	}
	if n > 1 {
		b = append(b, byte(n-1))
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(e.version)), e.loc)
}

func flagIf(set bool, flag byte) byte {
	if set {
		return flag
	}
	return 0
}

// item is one entry of a list that is being encoded.
type item struct {
	entry
	block     uint32
	tag       wire.Tag
	place     place
	unsettled bool
}

// continues reports whether o may follow it in a change.
func (it *item) continues(o *item) bool {
	step := uint64(flagIf(it.kind == kindData, 1))
	return o.version == it.version && o.loc == it.loc+step && o.block == it.block+1 && o.kind == it.kind && o.unsettled == it.unsettled
}

// appendItems encodes entries of one page as changes. next is the block after the previous change.
func appendItems(b []byte, items []item, next uint32) []byte {
	for len(items) > 0 {
		n, tagged := 1, items[0].tag != wire.Tag{}
		for ; n < len(items) && items[n-1].continues(&items[n]); n++ {
			tagged = tagged || items[n].tag != wire.Tag{}
		}
		first := &items[0]
		b = appendChangeHead(b, first.entry, uint32(n), first.block-next, tagged, first.unsettled)
		for i := 0; i < n && first.kind == kindData; i++ {
			b = le.AppendUint32(b, items[i].sum)
		}
		for i := 0; i < n && tagged; i++ {
			b = append(b, items[i].tag[:]...)
		}
		for i := 0; i < n && isCompressed(first.loc); i++ {
			b = le.AppendUint32(b, uint32(items[i].place))
		}
		next, items = first.block+uint32(n), items[n:]
	}
	return b
}

// decoder reads encoded fields. Once one is invalid, bad is set and all others are zero.
type decoder struct {
	b      []byte
	blocks uint64 // size of the disk
	bad    bool
}

func (d *decoder) more() bool { return len(d.b) > 0 }

func (d *decoder) require(valid bool) bool {
	if !valid {
		d.b, d.bad = nil, true
	}
	return !d.bad
}

func (d *decoder) bytes(n int) []byte {
	if !d.require(n <= len(d.b)) {
		return zeros[:n:n]
	}
	b := d.b[:n:n]
	d.b = d.b[n:]
	return b
}

func (d *decoder) byte() byte { return d.bytes(1)[0] }

// upTo reads a varint that must not exceed most.
func (d *decoder) upTo(most uint64) uint64 {
	v, n := binary.Uvarint(d.b)
	if !d.require(n > 0 && v <= most) {
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) number() uint64 { return d.upTo(math.MaxUint64) }

// location reads a location in the log, or 0.
func (d *decoder) location() uint64 {
	loc := d.number()
	if !d.require(loc == 0 || inLog(loc, 1, d.blocks)) {
		return 0
	}
	return loc
}

// inLog reports whether n locations from loc on are in the log of a disk of so many blocks.
func inLog(loc, n, blocks uint64) bool {
	return loc < 2*compressedBit && inSegment(loc) >= logStart && inSegment(loc) < blocks && inSegment(loc+n-1) < blocks
}

// change reads a change that begins at or after block next, and before end. It returns the number of its page.
func (d *decoder) change(w *pageChange, next, end uint32) (page uint32, unsettled bool) {
	flags := d.byte()
	if flags&changeSkips != 0 {
		next += uint32(d.upTo(maxChunkBlocks))
	}
	*w = pageChange{kind: kind(flags & 3), first: next % pageBlocks, n: 1}
	if flags&changeLong != 0 {
		w.n += uint32(d.byte())
	}
	w.version, w.loc = ids.Version(d.number()), d.location()
	if w.kind == kindData {
		w.sums = d.bytes(int(w.n) * sumBytes)
		d.require(inLog(w.loc, uint64(w.n), d.blocks))
	}
	if flags&changeTagged != 0 {
		w.tags = d.bytes(int(w.n) * tagBytes)
	}
	if isCompressed(w.loc) && d.require(w.kind == kindData && w.tags == nil) {
		w.places = d.bytes(int(w.n) * placeBytes)
		for j := range w.n {
			d.require(w.placeAt(j).valid())
		}
	}
	d.require(flags&^changeFlags == 0 && w.loc != 0 && next < end && w.first+w.n <= pageBlocks && (w.tags == nil || w.kind == kindData))
	return next / pageBlocks, flags&changeUnsettled != 0
}

// pageSeed makes the checksum of page n depend on its store, its key and the merge that has written it.
func (s *Store) pageSeed(r *region, n uint32, asOf uint64) uint32 {
	h := s.super.mark()
	for _, v := range [...]uint64{uint64(r.c.v.id), uint64(r.c.id), uint64(r.c.layer)<<32 | uint64(n), asOf} {
		h = mix(h ^ v)
	}
	return uint32(h)
}

func mix(h uint64) uint64 {
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// appendPage encodes a page.
func appendPage(b []byte, p *page, seed uint32) []byte {
	var all [pageBlocks]item
	items := all[:0]
	for j := range uint32(pageBlocks) {
		if e := p.at(j); e.loc != 0 {
			items = append(items, item{entry: e, block: j, tag: p.tag(j), place: p.place(j)})
		}
	}
	start := len(b)
	b = appendItems(b, items, 0)
	return le.AppendUint32(b, wire.Checksum(b[start:])^seed)
}

// decodePage returns nil unless b is an intact page with locations below blocks.
func decodePage(b []byte, seed uint32, blocks uint64) *page {
	end := len(b) - sumBytes
	if end < 0 || le.Uint32(b[end:]) != wire.Checksum(b[:end])^seed {
		return nil
	}
	p, d := &page{slots: &slots{}}, decoder{b: b[:end], blocks: blocks}
	var w pageChange
	for d.more() {
		if d.change(&w, w.first+w.n, pageBlocks); d.bad {
			return nil
		}
		p.fill(&w)
	}
	return p
}
