// This file reads batches and segment heads from the disk, for recovery and inspection.

package store

import (
	"bytes"
	"math"
	"slices"
	"sort"
	"sync"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

// scanWindow is how much recovery reads at once. It reads only hopWindow when it skips hopBlocks or
// more of data between two batches.
const (
	scanWindow = 256 << 10
	hopWindow  = 8 << 10
	hopBlocks  = 12
)

// window reads consecutive blocks with large disk reads.
type window struct {
	d     disk.Disk
	buf   []byte
	first uint64 // disk block at buf[0]
	count uint64
	hops  bool // the next read is far from the last

	failedFrom, failedTo uint64 // the blocks of the last large read that failed, which are read singly

	holes      []disk.Hole
	unreadable map[uint64]bool // not tried again, so that all steps of a recovery see the same log
	err        error           // the disk fails as a whole; nothing is read any more
	whole      map[use][]found // cache of fully scanned uses; recovery scans the last ones three times
	ahead      map[use][]found // see scanAhead
}

// found is a cached batch, without its data and the unused end of its first block.
type found struct {
	h  batchHead
	at uint32
	b  []byte
}

func newFound(h *batchHead, at uint32, b []byte) found {
	return found{*h, at, slices.Clone(b[:batchFixed+int(h.used)])}
}

func newWindow(d disk.Disk) window {
	w := window{d: d, unreadable: map[uint64]bool{}, whole: map[use][]found{}}
	if sparse, ok := d.(disk.Sparse); ok {
		w.holes = sparse.Holes()
	}
	return w
}

// data returns the number of blocks from at to the next hole, or 0 if at is in a hole.
func (w *window) data(at uint64) uint64 {
	i := sort.Search(len(w.holes), func(i int) bool { return w.holes[i].To >= offset(at+1) })
	if i == len(w.holes) {
		return math.MaxUint64
	}
	return uint64(max(w.holes[i].From-offset(at)+blockBytes-1, 0) / blockBytes)
}

// windowBuffers are pooled, because a host opens several stores.
var windowBuffers = sync.Pool{New: func() any { b := make([]byte, scanWindow); return &b }}

// release returns the buffer to the pool.
func (w *window) release() {
	if w.buf != nil {
		b := w.buf
		windowBuffers.Put(&b)
		w.buf, w.count = nil, 0
	}
}

// block returns one block, or nil if it is unreadable. It reads ahead up to, but not including,
// end.
func (w *window) block(at, end uint64) []byte {
	if w.err != nil || w.unreadable[at] {
		return nil
	}
	if at < w.first || at >= w.first+w.count {
		data := w.data(at)
		if data == 0 {
			return zeros[:blockBytes]
		}
		if w.buf == nil {
			w.buf = *windowBuffers.Get().(*[]byte)
		}
		w.first, w.count = at, min(end-at, data, scanWindow/blockBytes)
		if w.hops {
			w.count = min(w.count, hopWindow/blockBytes)
		}
		if at >= w.failedFrom && at < w.failedTo {
			w.count = 1
		}
		b := w.buf[:w.count*blockBytes]
		if now, ok := w.d.(disk.Immediate); (!ok || !now.ReadNow(b, offset(at))) && disk.ReadAt(w.d, b, offset(at)) != nil {
			if w.count > 1 {
				w.failedFrom, w.failedTo = at, at+w.count
			}
			w.count = 0
			return w.reread(at, func([]byte) bool { return true })
		}
	}
	i := (at - w.first) * blockBytes
	return w.buf[i : i+blockBytes]
}

// expect is like block, but also returns nil if the disk does not have a block that good accepts.
func (w *window) expect(at, end uint64, good func([]byte) bool) []byte {
	b := w.block(at, end)
	if b == nil || good(b) {
		return b
	}
	if w.data(at) == 0 {
		return nil
	}
	return w.reread(at, good)
}

// use is one use of a segment, from being opened to being freed, as recovery found it. headed
// reports whether its head was found, or only later batches.
type use struct {
	seg     *segment
	gen     uint64
	opening uint32
	last    uint64 // LSN of its last batch if known from a later head, else 0
	tail    uint32 // blocks used, if known from a later head
	headed  bool
}

// key identifies the use, whatever else is known of it.
func (u use) key() use { return use{seg: u.seg, gen: u.gen, opening: u.opening} }

// head is a segment's decoded and complete head.
type head struct {
	use
	boot        string
	incarnation ids.Incarnation
	segments    map[uint32]use // by number
	volumes     []record
	drops       map[dropKey]uint64
	back        map[dropKey]bool
	gaps        []gap
	roots       []root
	layers      []volumeLayers
	beyond      bool // it refers to blocks beyond this disk
}

// volumeLayers is a volume's list of layers in a head.
type volumeLayers struct {
	id     ids.VolumeID
	last   ids.LayerID
	marks  []layerMark
	packed []byte // instead of last and marks, if the list is long
}

// valid parses the block at offset at of a segment, where a batch of this store is expected.
func (s *Store) valid(w *window, g *segment, at uint32) (h batchHead, b []byte, ok bool) {
	b = w.expect(s.locate(g, at), s.locate(g, s.super.segBlocks), func(b []byte) bool {
		h, ok = s.batchAt(b, g, at)
		return ok
	})
	return h, b, ok
}

// batchAt is valid for a block that has been read, or is nil.
func (s *Store) batchAt(b []byte, g *segment, at uint32) (batchHead, bool) {
	h, ok := parseBatch(b)
	return h, ok && h.mark == s.super.mark() && h.at == s.locate(g, at) && at+1+uint32(h.blocks) <= s.super.segBlocks &&
		(h.start == 0 || int64(h.start) == offset(at+1))
}

// zeros is the content of unused blocks.
var zeros [scanWindow]byte

func empty(b []byte) bool {
	for len(b) > len(zeros) {
		if !bytes.Equal(b[:len(zeros)], zeros[:]) {
			return false
		}
		b = b[len(zeros):]
	}
	return bytes.Equal(b, zeros[:len(b)])
}

// scan calls f for each batch of a use, in LSN order, and stops after the use's last batch. It
// skips damaged batches.
func (s *Store) scan(w *window, u use, f func(h *batchHead, at uint32, b []byte) error) error {
	key := u.key()
	all, known := w.whole[key]
	if !known {
		all, known = w.ahead[key]
	}
	if !known {
		err := s.scanDisk(w, u, func(h *batchHead, at uint32, b []byte) error {
			if u.last == 0 {
				all = append(all, newFound(h, at, b))
			}
			return f(h, at, b)
		})
		if err == nil && u.last == 0 && len(w.whole) < wholeUses {
			w.whole[key] = all
		}
		return err
	}
	for _, x := range all {
		if u.last > 0 && x.h.lsn > u.last {
			break
		}
		if err := f(&x.h, x.at, x.b); err != nil {
			return err
		}
	}
	return nil
}

// wholeUses limits the size of window.whole.
const wholeUses = 4

func (s *Store) scanDisk(w *window, u use, f func(h *batchHead, at uint32, b []byte) error) error {
	w.count = 0
	defer func() { w.hops = false }()
	var lsn uint64
	for at, next := uint32(0), uint32(0); at < s.super.segBlocks && w.err == nil; {
		b := w.block(s.locate(u.seg, at), s.locate(u.seg, s.super.segBlocks))
		h, ok := s.batchAt(b, u.seg, at)
		if !ok && at == next {
			h, b, ok = s.valid(w, u.seg, at)
		}
		if !ok || h.gen != u.gen || h.opening != u.opening || h.lsn <= lsn {
			w.hops = false // search block by block
			at++
			continue
		}
		lsn, w.hops = h.lsn, h.blocks >= hopBlocks
		if u.last > 0 && lsn > u.last {
			return nil
		}
		if err := f(&h, at, b); err != nil {
			return err
		}
		if lsn == u.last {
			return nil
		}
		at += 1 + uint32(h.blocks)
		next = at
	}
	return w.err
}

// readHead decodes a use's head. It returns nil if any part is missing.
func (s *Store) readHead(w *window, u use) *head {
	if !u.headed {
		return nil
	}
	d := &head{use: u, segments: map[uint32]use{}, drops: map[dropKey]uint64{}, back: map[dropKey]bool{}}
	var parts, want uint64
	var sum, wantSum uint32
	err := s.scan(w, u, func(h *batchHead, _ uint32, b []byte) error {
		if h.lsn != u.gen+parts || h.flags&flagHead == 0 {
			return errDone
		}
		parts++
		if err := eachRecord(b, h, func(r *record, _ uint32) error {
			switch r.kind {
			case kindHead:
				want, wantSum = r.chunk, r.block
				d.incarnation, d.boot = ids.Incarnation(r.volume), string(r.payload)
			case kindSegments, kindVolumes, kindDrops, kindGaps, kindLayerTable, kindLongLayers:
				if r.kind == kindLongLayers && r.layer != 0 {
					return nil // a later list, which may share the head's last batch
				}
				sum = tableSum(sum, r.kind, r.payload)
				s.addTable(d, r)
			case kindRoot:
				if parts == want && sum == wantSum {
					return nil // a later checkpoint's root, which may share the head's last batch
				}
				sum = rootSum(sum, r)
				d.roots = append(d.roots, rootOf(r))
			}
			return nil
		}); err != nil {
			return err
		}
		if parts == want {
			return errDone
		}
		return nil
	})
	if err != errDone || want == 0 || parts != want || sum != wantSum {
		return nil
	}
	return d
}

// addTable adds the entries of one table record to d.
func (s *Store) addTable(d *head, r *record) {
	tableEntries(r.payload, func(a, b, c uint64) {
		switch r.kind {
		case kindSegments:
			n, tail := uint32(a), uint32(c>>lastBits)
			if d.beyond = d.beyond || n >= uint32(len(s.segs)) || tail > s.super.segBlocks; !d.beyond {
				d.segments[n] = use{seg: s.segs[n], gen: b, opening: uint32(a >> 32), last: c & (1<<lastBits - 1), tail: tail, headed: true}
			}
		case kindVolumes:
			d.volumes = append(d.volumes, record{kind: kindVolume, volume: a, layer: uint32(b), flags: uint8(b >> 32), version: c})
		case kindDrops:
			k := dropKey{ids.VolumeID(a), ids.ChunkID(b)}
			if d.drops[k] == c {
				d.back[k] = true
			}
			d.drops[k] = c
		case kindLayerTable:
			if n := len(d.layers); n == 0 || d.layers[n-1].id != ids.VolumeID(a) {
				d.layers = append(d.layers, volumeLayers{id: ids.VolumeID(a), last: ids.LayerID(c)})
			}
			l := &d.layers[len(d.layers)-1]
			l.marks = append(l.marks, layerMark{ids.LayerID(b), ids.LayerID(b >> 32), uint32(c >> 32)})
		case kindLongLayers:
			if n := len(d.layers); n == 0 || d.layers[n-1].id != ids.VolumeID(a) {
				d.layers = append(d.layers, volumeLayers{id: ids.VolumeID(a)})
			}
			l := &d.layers[len(d.layers)-1]
			l.packed = le.AppendUint64(le.AppendUint64(l.packed, b), c)
		case kindGaps:
			d.gaps = append(d.gaps, gap{a, b, c})
		}
	})
}

// intactData reports whether every data block of a batch matches its checksum, or is known to have been
// durable. A wrong block is then no torn write, and must not cut off the flushed ones around it.
func (s *Store) intactData(w *window, g *segment, at uint32, b []byte, h *batchHead) bool {
	if was := &s.cfg.Reached; h.opening == was.Opening && h.lsn <= was.Durable {
		return true
	}
	head := slices.Clone(b) // the window's buffer will be overwritten
	ok := true
	err := eachRecord(head, h, func(r *record, data uint32) error {
		if !r.coversDisk() || r.flags&flagBad != 0 {
			return nil
		}
		for i := range r.count {
			ok = ok && w.expect(s.locate(g, at+1+data+i), s.locate(g, s.super.segBlocks), func(b []byte) bool { return r.holds(i, b) }) != nil
		}
		return nil
	})
	return ok && err == nil
}
