// This file keeps compressed blocks (codec.go) in the log, from format 7 on.
//
// A batch has only compressed data or none. Its blocks follow each other without gaps, and the last disk block is
// padded. Its last record has the checksums of these disk blocks, so that recovery can judge each by itself.
//
// A segment numbers its compressed blocks from 0. The location of one is compressedBit + 8 × the segment's first
// disk block + its number. So the blocks of a record have consecutive locations and a bit each, like all others.
// The index also has the place of such a block, which says where its bytes are.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	compressedBit   = 1 << 37 // above every disk block
	numbersPerBlock = blockBytes / wire.MinCompressed

	placeBytes  = 4
	numberBytes = 4
	// mostRecordBytes covers the records of a compressed block that shares none with its neighbours.
	mostRecordBytes = 64
)

func isCompressed(loc uint64) bool { return loc >= compressedBit }

// inSegment returns a disk block in the segment of a location.
func inSegment(loc uint64) uint64 {
	if isCompressed(loc) {
		return (loc - compressedBit) / numbersPerBlock
	}
	return loc
}

// numbered returns the location of a segment's compressed block.
func (s *Store) numbered(g *segment, number uint32) uint64 {
	return compressedBit + s.base(g)*numbersPerBlock + uint64(number)
}

// place is the offset of a compressed block in its segment (24 bits) and its size (8 bits), both in units of 16
// bytes. It is 0 for other blocks.
type place uint32

func placeAt(offset, size int) place {
	return place(offset/wire.CompressedUnit<<8 | size/wire.CompressedUnit)
}

func (p place) offset() int  { return int(p>>8) * wire.CompressedUnit }
func (p place) units() uint8 { return uint8(p) }
func (p place) size() int    { return int(p.units()) * wire.CompressedUnit }
func (p place) end() int     { return p.offset() + p.size() }

// saves returns how many bytes less than a whole block it takes. The capacity allows for the other parts of records.
// Checkpoints store sums of this, so it is part of the format.
func (p place) saves() uint32 {
	if p == 0 {
		return 0
	}
	return uint32(blockBytes - p.size() - sumBytes - placeBytes)
}

func (p place) valid() bool { return p.size() >= wire.MinCompressed && p.size() <= wire.MaxCompressed }

// places holds the places of some blocks, in order. It is nil if none is compressed.
type places []place

func (p places) at(i int) place {
	if p == nil {
		return 0
	}
	return p[i]
}

// onDisk returns the offset and the size of a data block.
func (s *Store) onDisk(loc uint64, p place) (off int64, size int) {
	if !isCompressed(loc) {
		return offset(loc), blockBytes
	}
	return offset(s.base(s.segOf(loc))) + int64(p.offset()), p.size()
}

// diskBlocks returns the disk blocks [first, end) that hold a data block.
func (s *Store) diskBlocks(loc uint64, p place) (first, end uint64) {
	off, size := s.onDisk(loc, p)
	return uint64(off) / blockBytes, uint64(off+int64(size)-1)/blockBytes + 1
}

// touches reports whether a data block lies at least partly in one of some disk blocks.
func (s *Store) touches(loc uint64, p place, blocks []uint64) bool {
	first, end := s.diskBlocks(loc, p)
	return slices.Contains(blocks, first) || slices.Contains(blocks, end-1)
}

// compressed reports whether a record has compressed blocks.
func (r *record) compressed() bool { return r.kind == kindData && r.flags&flagCompressed != 0 }

// place returns the place of a data record's block i.
func (r *record) place(i uint32) place {
	if !r.compressed() {
		return 0
	}
	return place(le.Uint32(r.payload[sumBytes*r.count+placeBytes*i:]))
}

// number returns that of a compressed record's first block.
func (r *record) number() uint32 { return le.Uint32(r.payload[(sumBytes+placeBytes)*r.count:]) }

// checkCompressed validates the records of a batch with compressed data, and sets h.start.
func (h *batchHead) checkCompressed(b []byte) bool {
	ok, end, summed := true, 0, false
	err := eachRecord(b, h, func(r *record, _ uint32) error {
		ok = ok && !summed && (r.kind != kindData || r.compressed() && !r.tagged())
		summed = r.kind == kindSums && r.count == uint32(h.blocks)
		for i := uint32(0); ok && r.compressed() && i < r.count; i++ {
			p := r.place(i)
			if end == 0 {
				h.start, end = uint32(p.offset()), p.offset()
			}
			ok, end = p.valid() && p.offset() == end && uint64(r.number())+uint64(i) <= uint64(end/wire.MinCompressed), p.end()
		}
		return nil
	})
	return err == nil && ok && summed && h.start > 0 && h.start%blockBytes == 0 && wire.WholeBlocks(end-int(h.start)) == int(h.blocks)*blockBytes
}

// compressedBlock is a compressed block that is about to be appended.
type compressedBlock struct {
	c       *chunk
	block   ids.Block
	sum     uint32
	version ids.Version
	data    []byte
	flags   uint8  // as in run
	from    uint64 // likewise
}

// follows reports whether b may share a record with the block before it.
func (b *compressedBlock) follows(o *compressedBlock) bool {
	return b.c == o.c && b.block == o.block+1 && b.version == o.version && b.flags == o.flags && b.from == o.from+min(o.from, 1)
}

// logBlocks returns about how many blocks of the log compressed blocks take.
func logBlocks(blocks []compressedBlock) uint32 {
	n := 0
	for i := range blocks {
		n += len(blocks[i].data) + mostRecordBytes
	}
	return uint32(wire.WholeBlocks(n) / blockBytes)
}

// appendCompressed stages blocks in batches of their own, and points the index at them. Each call pads a batch, so
// a move collects all that it has.
func (s *Store) appendCompressed(blocks []compressedBlock) error {
	must(len(blocks) == 0 || s.super.format >= formatEras, "a compressed block was written to a store of an older format")
	for len(blocks) > 0 {
		s.mu.completeIndex()
		s.endBatch()
		if err := s.makeRoom(2*recordFixed+2*sumBytes+placeBytes+numberBytes, 1); err != nil {
			return err
		}
		n, size := s.compressedRoom(blocks)
		if err := s.fillCompressed(blocks[:n], size); err != nil {
			return err
		}
		s.endBatch()
		blocks = blocks[n:]
	}
	return nil
}

// compressedRoom returns how many of the blocks fit into the open batch, which has no data yet, and their size.
func (s *Store) compressedRoom(blocks []compressedBlock) (n, size int) {
	used := int(s.batch.used) + recordFixed
	for ; n < len(blocks); n++ {
		if used += sumBytes + placeBytes; n == 0 || !blocks[n].follows(&blocks[n-1]) {
			used += recordFixed + numberBytes
		}
		diskBlocks := wire.WholeBlocks(size+len(blocks[n].data)) / blockBytes
		if used+diskBlocks*sumBytes > batchRoom || diskBlocks > int(s.super.segBlocks-s.open.tail) {
			break
		}
		size += len(blocks[n].data)
	}
	return n, size
}

// fillCompressed makes blocks the data of the open batch.
func (s *Store) fillCompressed(blocks []compressedBlock, size int) error {
	g, start, at := s.group, len(s.group.buf), 0
	g.grow(wire.WholeBlocks(size))
	data, base := g.buf[start:], int(offset(g.seg.tail))
	clear(data[size:])
	s.batch.blocks = uint16(len(data) / blockBytes)
	g.seg.tail += uint32(s.batch.blocks)
	for len(blocks) > 0 {
		first, n := &blocks[0], 1
		for n < len(blocks) && blocks[n].follows(&blocks[n-1]) {
			n++
		}
		r := record{kind: kindData, flags: flagCompressed | first.flags, volume: uint64(first.c.v.id), chunk: uint64(first.c.id), layer: uint32(first.c.layer),
			version: uint64(first.version), block: uint32(first.block), count: uint32(n)}
		r.payload = s.addRecord(&r, r.payloadSize())
		for i, b := range blocks[:n] {
			le.PutUint32(r.payload[sumBytes*i:], b.sum)
			le.PutUint32(r.payload[sumBytes*n+placeBytes*i:], uint32(placeAt(base+at, len(b.data))))
			at += copy(data[at:], b.data)
		}
		le.PutUint32(r.payload[(sumBytes+placeBytes)*n:], g.seg.numbers)
		if err := s.index(first.c, &r, s.numbered(g.seg, g.seg.numbers), first.from); err != nil {
			return err
		}
		g.seg.numbers, blocks = g.seg.numbers+r.count, blocks[n:]
	}
	sums := s.addRecord(&record{kind: kindSums, count: uint32(s.batch.blocks)}, sumBytes*int(s.batch.blocks))
	for i := range int(s.batch.blocks) {
		le.PutUint32(sums[sumBytes*i:], wire.Checksum(data[i*blockBytes:][:blockBytes]))
	}
	return nil
}

// placeOf returns the place of a compressed block, if it is known without a fetch.
func (x *index) placeOf(c *chunk, b ids.Block) (p place, known bool) {
	n, j := uint32(b)/pageBlocks, uint32(b)%pageBlocks
	i, _ := c.find(n)
	r := c.regionAt(i)
	if p := r.resident(n); p != nil {
		return p.place(j), true
	}
	if lo, hi := r.deltasOf(n, j, 1); lo < hi {
		return r.places.at(lo), true
	}
	x.wantAt(c, i)
	return 0, false
}

// placesOf returns the places for some entries. at returns the chunk and the block of one. It names the pages that it
// lacks, and then returns errMiss.
func (x *index) placesOf(es []entry, at func(i int) (*chunk, ids.Block)) (found places, err error) {
	for i := range es {
		if !isCompressed(es[i].loc) {
			continue
		}
		if found == nil {
			found = make(places, len(es))
		}
		var known bool
		if found[i], known = x.placeOf(at(i)); !known {
			return nil, errMiss
		}
	}
	return found, nil
}
