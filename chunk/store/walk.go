// This file goes through a closed segment window by window, for compaction and the compressor.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
)

const (
	// windowBlocks is large enough for the largest batch.
	windowBlocks = 1 + maxRun + 25
	// stretchBlocks is the least distance between two of a segment's starts.
	stretchBlocks = 256
)

// walk is a position in a segment, and the window that begins there. While the window is read and examined, the
// walk belongs to that work, and the segment must be pinned.
type walk struct {
	s      *Store
	victim *segment
	at     uint32 // next block of the victim to examine
	next   uint32 // blocks that the next window needs, for its first batch or to repeat the last one
	staged uint64 // LSN of the last copy; the next window waits for it
	buf    []byte
	dead   [windowBlocks]bool // the window's disk blocks that are not uncompressed data that counts
}

// begin starts at the front of a segment.
func (w *walk) begin(g *segment) { w.victim, w.at, w.next, w.staged = g, 0, 0, 0 }

// firstCounted returns the next uncompressed block that counts, or the tail.
func (w *walk) firstCounted() uint32 {
	first := w.at
	for first < w.victim.tail && !w.victim.counts(first) {
		first++
	}
	return first
}

// placeWindow returns the buffer for the next window, which exceeds most blocks only if its first batch does. With
// skip, it leaves out the stretches at both ends that hold no uncompressed live data.
func (w *walk) placeWindow(most uint32, skip bool) []byte {
	g := w.victim
	starts := g.starts
	if !skip {
		starts = nil
	}
	if i, _ := slices.BinarySearch(starts, uint16(w.firstCounted())); i > 0 && uint32(starts[i-1]) > w.at {
		w.at, w.next = uint32(starts[i-1]), 0
	}
	n, end := min(max(most, w.next), windowBlocks, g.tail-w.at), uint32(0)
	for i := range n {
		if w.dead[i] = !g.counts(w.at + i); !w.dead[i] {
			end = w.at + i + 1
		}
	}
	if i, _ := slices.BinarySearch(starts, uint16(end)); end > 0 && i < len(starts) {
		n = min(n, uint32(starts[i])-w.at)
	}
	if w.buf == nil {
		w.buf = disk.Aligned(int(min(windowBlocks, w.s.super.segBlocks)) * blockBytes)
	}
	return w.buf[:n*blockBytes]
}

// first returns the window's first disk block.
func (w *walk) first() uint64 { return w.s.locate(w.victim, w.at) }

// noteBatch is called when a batch begins at the tail.
func (g *segment) noteBatch() {
	if n := len(g.starts); n == 0 || g.tail >= uint32(g.starts[n-1])+stretchBlocks {
		g.starts = append(g.starts, uint16(g.tail))
	}
}

// eachRecord calls f for the records of a window's batches, and needs no lock. It returns the number of blocks that it
// has covered. If the last batch is incomplete, it starts the next window.
func (w *walk) eachRecord(buf []byte, f func(r *logged) error) (uint32, error) {
	s, g := w.s, w.victim
	pos, blocks := uint32(0), uint32(len(buf)/blockBytes)
	w.next = 0
	for pos < blocks {
		b := buf[pos*blockBytes:]
		h, ok := s.batchAt(b, g, w.at+pos)
		if ok = ok && h.gen == g.gen; ok && pos+1+uint32(h.blocks) > blocks {
			if w.at+blocks < g.tail && (pos > 0 || blocks < windowBlocks) {
				w.next = 1 + uint32(h.blocks)
				break
			}
			ok = false
		}
		if !ok {
			pos++ // damaged batch: its blocks stay where they are
			continue
		}
		if err := s.eachLogged(b, &h, f); err != nil {
			return 0, err
		}
		pos += 1 + uint32(h.blocks)
	}
	return pos, nil
}

// logged is a record in a batch that has been read with its data.
type logged struct {
	*record
	batch uint64 // its disk block
	loc   uint64 // as in the index entry of the record's first block
	data  []byte // from that block on
}

// eachLogged calls f for each record of a batch.
func (s *Store) eachLogged(b []byte, h *batchHead, f func(r *logged) error) error {
	l := logged{batch: h.at}
	return eachRecord(b, h, func(r *record, data uint32) error {
		l.record, l.loc, l.data = r, s.locationOf(h, r, data), nil
		if r.compressed() {
			l.data = b[blockBytes+r.place(0).offset()-int(h.start):]
		} else if r.kind == kindData {
			l.data = b[(1+data)*blockBytes:]
		}
		return f(&l)
	})
}

// locationOf returns the location of a record's first block. data is as in eachRecord.
func (s *Store) locationOf(h *batchHead, r *record, data uint32) uint64 {
	switch {
	case r.compressed():
		return s.numbered(s.segOf(h.at), r.number())
	case r.kind == kindData:
		return h.at + uint64(1+data)
	}
	return h.at
}

// part returns n blocks of a data record, from block i on.
func (l *logged) part(i, n uint32) []byte {
	if !l.compressed() {
		return l.data[i*blockBytes : (i+n)*blockBytes]
	}
	start := l.place(0).offset()
	return l.data[l.place(i).offset()-start : l.place(i+n-1).end()-start]
}

// intact reports whether block i of a data record matches its checksum.
func (l *logged) intact(i uint32) bool { return l.holds(i, l.part(i, 1)) }
