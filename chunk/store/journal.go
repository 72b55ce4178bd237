// This file writes the journal, from which Open restores what the index keeps in memory: the directory,
// the deltas and the bitmaps of live blocks.
//
// The journal has a record for each change of these. From time to time a dump adds a record for each region and
// bitmap, while changes go on. Each record sets a state, and depends on none. So the records since the
// start of the last complete dump suffice, and the older ones are garbage.
//
// Each opening starts a journal of its own, with a dump.

package store

import (
	"encoding/binary"
	"maps"
	"slices"
)

// The records of the journal, each after its byte. index_codec.go defines a change, and key is a volume,
// a chunk and a layer.
//
//	change   key | data blocks of the page afterwards u8 | the change, from block 0 of the chunk
//	dead     first location | blocks
//	bitmap   segment | its words u64
//	longer   segment | words | its words u64; for a bitmap with compressed blocks
//	region   key | number | pages u32, one bit each; 0 removes the region and ends the record |
//	         1 if the volume has tags u8 | offset and size of its blob | asOf | baseTop |
//	         for each page: its summary | deltas | their changes, from block 0 of the region
//	summary  form u8, or samePage to repeat the previous summary | top | data blocks u8 |
//	         uniform: kind u8, version, location; otherwise its offset and size in the blob, as in pageSlice,
//	         and unless it is full its details, 2 × u64
const (
	recordChange = 'c'
	recordDead   = 'd'
	recordBitmap = 'b'
	recordLonger = 'l'
	recordRegion = 'r'

	samePage = 0xff
)

const (
	// A dump starts when the changes since the last one take a quarter of its size, within these bounds,
	// and at least a sixteenth. Open takes much longer for a change than for a delta in a dump.
	minChangeBytes = 4 << 20
	maxChangeBytes = 32 << 20
	// maxSmallPieces bounds the pieces that checkpoints have cut short.
	maxSmallPieces = 1024
	// Each tick dumps dumpPace bytes, or 1/dumpTicks of the last dump.
	dumpPace  = 2 << 20
	dumpTicks = 32
	// maxUnplaced is the number of pieces that may wait for a segment before the journal is given up.
	maxUnplaced = 64
)

// journal is the state of the journal.
type journal struct {
	on         bool
	pieceBytes int
	buf        []byte   // the current piece
	unplaced   [][]byte // complete pieces that are not in the area yet
	deadFrom   uint64   // a record that may still grow
	dead       uint64
	pieces     []checkedBlob
	complete   bool // the pieces begin with a complete dump

	total      int64 // bytes of the complete pieces since the last dump began
	dumpBytes  int64 // of the last complete dump
	dump       *dump // in progress, or nil
	dumpWanted bool
	renewing   bool  // a checkpoint is due after that dump
	credit     int64 // bytes that it may write before the next tick
}

// dump is a dump in progress.
type dump struct {
	firstPiece int
	chunks     []*chunk
	region     uint32 // next one of chunks[0]
	segment    int
	bytes      int64
}

// begin returns the buffer with the start of a record.
func (j *journal) begin(record byte) []byte {
	j.endDead()
	return append(j.buf, record)
}

// end takes the buffer back after a record.
func (j *journal) end(b []byte) {
	if j.buf = b; len(b) >= j.pieceBytes {
		j.endPiece()
	}
}

func (j *journal) endPiece() {
	if j.endDead(); len(j.buf) > 0 {
		j.total += int64(len(j.buf))
		j.unplaced, j.buf = append(j.unplaced, j.buf), nil
	}
}

func (j *journal) endDead() {
	if n := j.dead; n > 0 {
		j.dead = 0
		j.end(binary.AppendUvarint(binary.AppendUvarint(append(j.buf, recordDead), j.deadFrom), n))
	}
}

// died records that a data block no longer counts.
func (j *journal) died(loc uint64) {
	if !j.on {
		return
	}
	if loc != j.deadFrom+j.dead {
		j.endDead()
		j.deadFrom = loc
	} else if j.dead == 0 {
		j.deadFrom = loc
	}
	j.dead++
}

func appendKey(b []byte, c *chunk) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, uint64(c.v.id)), uint64(c.id)), uint64(c.layer))
}

// changed records a change of the page at position i of c.
func (j *journal) changed(c *chunk, i int, w *pageChange, unsettled bool) {
	if j.on {
		b := append(appendKey(j.begin(recordChange), c), c.pages[i].data)
		j.end(appendChange(b, w, uint32(c.pages[i].n)*pageBlocks+w.first, unsettled))
	}
}

// region records the whole state of a region, and returns the size of the record.
func (j *journal) region(r *region) int {
	if !j.on {
		return 0
	}
	b := j.begin(recordRegion)
	start := len(b)
	b = appendRegion(b, r)
	j.end(b)
	return len(b) - start
}

func appendRegion(b []byte, r *region) []byte {
	c := r.c
	first, end := r.positions()
	var pages pageSet
	for _, p := range c.pages[first:end] {
		pages |= pageBit(uint32(p.n))
	}
	if b = le.AppendUint32(binary.AppendUvarint(appendKey(b, c), uint64(r.n)), uint32(pages)); pages == 0 {
		return b
	}
	b = append(b, flagIf(c.v.tagged, 1))
	for _, v := range [...]uint64{uint64(r.blob.off), uint64(r.blob.size), r.asOf, uint64(r.baseTop)} {
		b = binary.AppendUvarint(b, v)
	}
	for i := first; i < end; i++ {
		if p := c.pages[i]; i > first && c.baseAt(i) == c.baseAt(i-1) && p.top == c.pages[i-1].top && p.data == c.pages[i-1].data {
			b = append(b, samePage)
		} else {
			b = appendSummary(b, p, c.baseAt(i))
		}
	}
	b = binary.AppendUvarint(b, uint64(len(r.deltas)))
	var all [pageBlocks]item
	for k, next := 0, uint32(0); k < len(r.deltas); {
		items := all[:0]
		for page := r.deltas[k].block / pageBlocks; k < len(r.deltas) && r.deltas[k].block/pageBlocks == page; k++ {
			d := &r.deltas[k]
			items = append(items, item{d.entry(), uint32(d.block), r.tag(k), r.places.at(k), d.unsettled})
		}
		b, next = appendItems(b, items, next), items[len(items)-1].block+1
	}
	return b
}

func appendSummary(b []byte, p summary, base base) []byte {
	b = append(binary.AppendUvarint(append(b, byte(p.form)), uint64(p.top)), p.data)
	if e := base.one(); p.form == baseUniform {
		return binary.AppendUvarint(binary.AppendUvarint(append(b, byte(e.kind)), uint64(e.version)), e.loc)
	}
	if b = binary.AppendUvarint(b, uint64(p.ref)); p.form == baseFull {
		return b
	}
	return le.AppendUint64(le.AppendUint64(b, base.details[0]), base.details[1])
}

// bitmap records the bitmap of a segment, and returns the size of the record.
func (j *journal) bitmap(g *segment, usualWords int) int {
	var b []byte
	if len(g.bitmap) == usualWords {
		b = binary.AppendUvarint(j.begin(recordBitmap), uint64(g.n))
	} else {
		b = binary.AppendUvarint(binary.AppendUvarint(j.begin(recordLonger), uint64(g.n)), uint64(len(g.bitmap)))
	}
	for _, word := range g.bitmap {
		b = le.AppendUint64(b, word)
	}
	j.end(b)
	return 8 * len(g.bitmap)
}

// placeJournal adds the complete pieces to the area, and reports whether it has had room for all.
func (s *Store) placeJournal() bool {
	j := &s.journal
	for len(j.unplaced) > 0 {
		at, ok := s.addCheckedBlob(j.unplaced[0])
		if !ok {
			if len(j.unplaced) > maxUnplaced {
				s.abandonJournal()
			}
			return false
		}
		s.segmentOf(at.blob).area.journalBytes += int64(at.size)
		j.pieces = append(j.pieces, at)
		j.unplaced[0], j.unplaced = nil, j.unplaced[1:]
	}
	return true
}

// dropPieces makes the first n pieces garbage.
func (s *Store) dropPieces(n int) {
	j := &s.journal
	for _, at := range j.pieces[:n] {
		s.segmentOf(at.blob).area.journalBytes -= int64(at.size)
	}
	j.pieces = slices.Clone(j.pieces[n:])
}

// abandonJournal stops recording until the next dump.
func (s *Store) abandonJournal() {
	s.dropPieces(len(s.journal.pieces))
	s.journal = journal{dumpBytes: s.journal.dumpBytes}
}

// renewed reports whether the dump that renewJournal has asked for is complete.
func (j *journal) renewed() bool { return j.renewing && !j.dumpWanted && j.dump == nil }

// overdue returns how many times the journal has reached the length at which a dump is due.
func (j *journal) overdue() int64 {
	if !j.complete || j.dump != nil {
		return 0
	}
	most := max(min(j.dumpBytes/4, maxChangeBytes), j.dumpBytes/16, minChangeBytes*int64(j.pieceBytes)/maxWriteBytes)
	return max((j.total-j.dumpBytes)/most, (int64(len(j.pieces))-j.total/int64(j.pieceBytes))/maxSmallPieces)
}

// stepJournal places the complete pieces, and starts or continues a dump.
func (s *Store) stepJournal() {
	j := &s.journal
	due := j.dumpWanted || j.overdue() > 0 || s.ckpt.on && !j.complete
	switch {
	case len(s.leaving) > 0 && j.overdue() > 1: // a large drop would fill it, and no checkpoint can be taken meanwhile
		s.abandonJournal()
	case due && j.dump == nil && len(s.leaving) == 0 && s.areaHasRoom(s.writeBytes()):
		if j.endPiece(); s.placeJournal() {
			s.beginDump()
		}
	}
	if s.placeJournal() && j.dump != nil && (j.credit > 0 || s.ckpt.hurry) && len(s.area.queue) < areaBacklog {
		s.continueDump()
		s.placeJournal()
	}
}

func (s *Store) beginDump() {
	j := &s.journal
	j.on, j.pieceBytes, j.total, j.dumpWanted, j.dump = true, s.writeBytes(), 0, false, &dump{firstPiece: len(j.pieces), chunks: s.allChunks()}
}

// allChunks returns the chunks of all volumes, in order.
func (s *Store) allChunks() (all []*chunk) {
	for _, id := range slices.Sorted(maps.Keys(s.vols)) {
		all = append(all, s.vols[id].order...)
	}
	return all
}

// continueDump adds records until a piece or the dump is complete.
func (s *Store) continueDump() {
	j, d := &s.journal, s.journal.dump
	for len(j.unplaced) == 0 {
		n := 0
		switch {
		case len(d.chunks) > 0:
			if k, _ := d.chunks[0].findRegion(d.region); k < len(d.chunks[0].regions) {
				r := d.chunks[0].regions[k]
				n, d.region = j.region(r), r.n+1
			} else {
				d.chunks, d.region = d.chunks[1:], 0
			}
		case d.segment < len(s.segs):
			if g := s.segs[d.segment]; g.live > 0 {
				n = j.bitmap(g, s.super.bitmapWords())
			}
			d.segment++
		default:
			s.dropPieces(d.firstPiece)
			j.complete, j.dumpBytes, j.dump = true, d.bytes, nil
			return
		}
		d.bytes, j.credit = d.bytes+int64(n), j.credit-int64(n)
	}
}
