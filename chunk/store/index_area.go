// This file manages the index area: the segments that hold the index instead of a part of the log.
//
// The area is filled from the front with blobs, which are the pages of a region, a piece of the journal or
// the manifest of a checkpoint. Nothing is overwritten. The log does not list these segments: one is in use
// if the checkpoint refers to it, and is freed once a checkpoint that does not is durable.

package store

import (
	"bytes"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	// areaMagic begins the first block of an index segment. Eight zero bytes and the store's mark follow.
	areaMagic = "CAIRNIDX"
	// maxWriteBytes is the size from which the area's writes, and the pieces of the journal, are complete.
	maxWriteBytes = 256 << 10
	// areaBacklog is the number of unwritten writes at which merges and dumps wait.
	areaBacklog = 8
)

// blob is a range of bytes on the disk, within one segment.
type blob struct {
	off  int64
	size uint32
}

// aligned returns the whole blocks that cover the blob.
func (b blob) aligned() (off int64, size int) {
	off = b.off / blockBytes * blockBytes
	return off, int((b.off + int64(b.size) - off + blockBytes - 1) / blockBytes * blockBytes)
}

// within returns the blob's part of those blocks.
func (b blob) within(blocks []byte) []byte { return blocks[b.off%blockBytes:][:b.size] }

// checkedBlob is a blob with the checksum of its content.
type checkedBlob struct {
	blob
	sum uint32
}

func (b checkedBlob) matches(content []byte) bool { return wire.Checksum(content) == b.sum }

// areaUse is what an index segment holds.
type areaUse struct {
	pageBytes, journalBytes int64     // that are still needed
	regions                 []*region // whose pages it has held
}

func (u *areaUse) bytes() int64 { return u.pageBytes + u.journalBytes }

// distinctRegions returns a copy of regions without repeats.
func (u *areaUse) distinctRegions() (all []*region) {
	seen := map[*region]bool{}
	for _, r := range u.regions {
		if !seen[r] {
			seen[r], all = true, append(all, r)
		}
	}
	return all
}

// areaWrite is consecutive blobs that go to the disk at once.
type areaWrite struct {
	off int64
	buf []byte
}

// area is the state of the index area.
type area struct {
	segs    []*segment
	open    *segment     // receives blobs; nil if none does yet
	queue   []*areaWrite // unwritten, oldest first
	filling bool         // the last one takes more blobs
	writing bool         // the first one is in flight
	written uint64       // writes since Open
	bytes   uint64       // likewise
	damaged bool         // the store is about to stop (index_read.go)

	spare func() *segment // supplies the segments during a rebuild, instead of the free list
}

func (s *Store) areaHeader() []byte {
	return le.AppendUint64(append([]byte(areaMagic), zeros[:8]...), s.super.mark())
}

// isAreaHeader reports whether the first block of a segment is that of an index segment.
func (s *Store) isAreaHeader(b []byte) bool { return bytes.HasPrefix(b, s.areaHeader()) }

// writeBytes returns maxWriteBytes, or less for small segments.
func (s *Store) writeBytes() int { return int(min(maxWriteBytes, offset(s.super.segBlocks)/4)) }

func (s *Store) segmentOf(b blob) *segment { return s.segOf(uint64(b.off / blockBytes)) }

// areaEnd returns the offset of the next blob in the open segment.
func (s *Store) areaEnd() int64 {
	if a := &s.area; a.filling {
		w := a.queue[len(a.queue)-1]
		return w.off + int64(len(w.buf))
	}
	return offset(s.locate(s.area.open, s.area.open.tail))
}

// areaFits reports whether the open segment has room for a blob.
func (s *Store) areaFits(size int) bool {
	g := s.area.open
	return g != nil && s.areaEnd()+int64(size) <= offset(s.locate(g, s.super.segBlocks))
}

// areaHasRoom reports whether a blob of this size can be added now. The index may take the segments that
// guests' writes leave, because those may be waiting for it.
func (s *Store) areaHasRoom(size int) bool { return s.areaFits(size) || len(s.free) > reserveSystem }

// addBlob queues content to be written. It fails if no segment is free for it.
func (s *Store) addBlob(content []byte) (blob, bool) {
	a := &s.area
	if !s.areaFits(len(content)) && (int64(len(content)) > offset(s.super.segBlocks-1) || !s.openAreaSegment()) {
		return blob{}, false
	}
	at := blob{s.areaEnd(), uint32(len(content))}
	if s.appendToArea(content); len(a.queue[len(a.queue)-1].buf) >= s.writeBytes() {
		a.filling = false
	}
	return at, true
}

func (s *Store) addCheckedBlob(content []byte) (checkedBlob, bool) {
	at, ok := s.addBlob(content)
	return checkedBlob{at, wire.Checksum(content)}, ok
}

func (s *Store) appendToArea(content []byte) {
	a := &s.area
	if !a.filling {
		a.queue, a.filling = append(a.queue, &areaWrite{off: s.areaEnd()}), true
	}
	w := a.queue[len(a.queue)-1]
	if need := len(w.buf) + len(content); need > cap(w.buf) {
		_, size := blob{size: uint32(max(need, min(4*need, s.writeBytes()*5/4)))}.aligned()
		w.buf = append(disk.Aligned(size)[:0], w.buf...)
	}
	w.buf = append(w.buf, content...)
	a.open.tail = uint32(uint64(s.areaEnd()+blockBytes-1)/blockBytes - s.base(a.open))
}

func (s *Store) openAreaSegment() bool {
	a := &s.area
	var g *segment
	if a.spare != nil {
		g = a.spare()
	} else if len(s.free) > reserveSystem {
		g, s.free = s.free[0], s.free[1:]
	}
	if g == nil {
		return false
	}
	s.claimForArea(g)
	a.open, a.filling, g.tail = g, false, 0
	header := s.areaHeader()
	s.appendToArea(append(header, zeros[:blockBytes-len(header)]...))
	return true
}

func (s *Store) claimForArea(g *segment) {
	g.state, g.area, g.stale, g.junk = segIndex, &areaUse{}, false, false
	s.area.segs = append(s.area.segs, g)
}

// setBlob records where the pages of a region are.
func (s *Store) setBlob(r *region, at blob) {
	if r.blob.size > 0 {
		if u := s.segmentOf(r.blob).area; u != nil { // it is nil while the journal is loaded
			u.pageBytes -= int64(r.blob.size)
		}
	}
	if r.blob = at; at.size > 0 {
		if u := s.segmentOf(at).area; u != nil {
			u.pageBytes, u.regions = u.pageBytes+int64(at.size), append(u.regions, r)
		}
	}
}

// unwritten returns the content of a blob that may not be on the disk yet, or nil. It never changes.
func (a *area) unwritten(b blob) []byte {
	for _, w := range a.queue {
		if b.off >= w.off && b.off < w.off+int64(len(w.buf)) {
			return w.buf[b.off-w.off:][:b.size]
		}
	}
	return nil
}

// nextWrite returns the oldest write if it is complete and none is in flight, or nil.
func (a *area) nextWrite() *disk.Op {
	if a.writing || len(a.queue) == 0 || len(a.queue) == 1 && a.filling {
		return nil
	}
	w := a.queue[0]
	_, size := blob{size: uint32(len(w.buf))}.aligned()
	a.writing, a.bytes = true, a.bytes+uint64(size)
	return &disk.Op{Kind: disk.Write, Direct: true, Off: w.off, Bufs: [][]byte{w.buf[:size]}}
}

func (a *area) wrote() {
	a.queue[0] = nil
	a.queue, a.writing, a.written = a.queue[1:], false, a.written+1
}

// pumpArea starts the next write.
func (s *Store) pumpArea(out *outbox) {
	if s.stopped() {
		return
	}
	if op := s.area.nextWrite(); op != nil {
		op.Done = s.wroteArea
		out.ops = append(out.ops, op)
	}
}

func (s *Store) wroteArea(err error) {
	var out outbox
	s.mu.Lock()
	if err != nil {
		s.area.writing = false
		s.fail(errAreaWrite(err), &out)
	} else {
		s.area.wrote()
	}
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

func errAreaWrite(err error) error { return status.Errorf(status.IO, "write the index: %w", err) }

// writeAreaNow blocks to do the complete writes. Only recovery calls it.
func (s *Store) writeAreaNow() error {
	for op := s.area.nextWrite(); op != nil; op = s.area.nextWrite() {
		if err := directIO(s.disk, disk.Write, op.Bufs[0], op.Off); err != nil {
			return errAreaWrite(err)
		}
		s.area.wrote()
	}
	return nil
}

func (a *area) unused(g *segment) bool { return g != a.open && g.area.bytes() == 0 }

// takeUnused removes the segments from the area that hold nothing that is needed.
func (a *area) takeUnused() (unused []*segment) {
	a.segs = slices.DeleteFunc(a.segs, func(g *segment) bool {
		if !a.unused(g) {
			return false
		}
		g.state, g.area, unused = segLeaving, nil, append(unused, g)
		return true
	})
	return unused
}

// cleanArea has the content of a segment written again if over a third of the area is garbage.
func (s *Store) cleanArea() {
	a, size := &s.area, offset(s.super.segBlocks)
	if len(a.segs) < 2 || len(s.idx.rewrites) > 0 || s.idx.merges > 0 {
		return
	}
	var victim *segment
	var taken, needed, besideJournal int64
	for _, g := range a.segs {
		if g == a.open || a.unused(g) {
			continue
		}
		if taken, needed = taken+size, needed+g.area.bytes(); g.area.journalBytes > 0 {
			besideJournal += size - g.area.bytes()
		} else if victim == nil || g.area.pageBytes < victim.area.pageBytes {
			victim = g
		}
	}
	switch {
	case taken <= needed*3/2:
	case victim != nil && victim.area.pageBytes < size/2:
		s.idx.rewriteLater(victim.area.regions, func(r *region) bool { return r.blob.size > 0 && s.segmentOf(r.blob) == victim })
	case besideJournal > max(s.journal.dumpBytes, size/2):
		s.journal.dumpWanted = s.journal.dump == nil
	}
}

// areaBytes returns the disk space of the index.
func (s *Store) areaBytes() (n uint64) {
	for _, g := range s.area.segs {
		n += uint64(offset(g.tail))
	}
	return n
}
