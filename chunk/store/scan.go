// This file reads batches and segment heads from the disk, for recovery and inspection.

package store

import (
	"bytes"
	"cmp"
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

	holes      []disk.Hole
	unreadable []uint64        // blocks whose last read failed
	whole      map[use][]found // cache of fully scanned uses; recovery scans the last ones three times
	ahead      map[use][]found // see scanAhead
}

// found is a cached batch, without its data and the unused end of its first block.
type found struct {
	h  batchHead
	at uint32
	b  []byte
}

func newWindow(d disk.Disk) window {
	w := window{d: d, whole: map[use][]found{}}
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
		b := w.buf[:w.count*blockBytes]
		if now, ok := w.d.(disk.Immediate); (!ok || !now.ReadNow(b, offset(at))) && disk.ReadAt(w.d, b, offset(at)) != nil {
			w.count = 1
			if disk.ReadAt(w.d, w.buf[:blockBytes], offset(at)) != nil {
				w.count, w.unreadable = 0, append(w.unreadable, at)
				return nil // recovery treats it as missing
			}
		}
		w.unreadable = slices.DeleteFunc(w.unreadable, func(b uint64) bool { return b >= at && b < at+w.count })
	}
	i := (at - w.first) * blockBytes
	return w.buf[i : i+blockBytes]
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

// valid parses the block at offset at of a segment, and reports whether it is a batch of this
// store.
func (s *Store) valid(w *window, g *segment, at uint32) (batchHead, []byte, bool) {
	b := w.block(s.locate(g, at), s.locate(g, s.super.segBlocks))
	if b == nil {
		return batchHead{}, nil, false
	}
	h, ok := s.batchAt(b, g, at)
	if !ok {
		return batchHead{}, nil, false
	}
	return h, b, true
}

// batchAt is valid for a block that has been read.
func (s *Store) batchAt(b []byte, g *segment, at uint32) (batchHead, bool) {
	h, ok := parseBatch(b)
	return h, ok && h.mark == s.super.mark() && h.at == s.locate(g, at) && at+1+uint32(h.blocks) <= s.super.segBlocks
}

// prefetchHeads is the number of segments whose first blocks are read concurrently. A disk has up to
// 16,384 segments per TiB, and the host's guests wait while it opens.
const prefetchHeads = 128

// prefetch starts the reads of findUses for some segments.
func (s *Store) prefetch(w *window, segs []*segment) {
	d, ok := w.d.(disk.Prefetcher)
	for _, g := range segs {
		if ok && w.data(s.base(g)) > 0 {
			d.Prefetch(offset(s.base(g)), 2*blockBytes)
		}
	}
}

// findUses examines the first block of every segment. If that is neither empty nor a head, it
// searches the rest of the segment for batches.
func (s *Store) findUses(w *window) []use {
	var uses []use
	for i, g := range s.segs {
		if i%prefetchHeads == 0 {
			s.prefetch(w, s.segs[i:min(i+prefetchHeads, len(s.segs))])
		}
		w.count = 0
		b := w.block(s.base(g), s.locate(g, 2))
		second := w.block(s.locate(g, 1), s.locate(g, 2))
		g.stale = b == nil || second == nil || !empty(b) || !empty(second)
		h, _, ok := s.valid(w, g, 0)
		if ok && h.flags&flagHead != 0 && h.gen == h.lsn {
			uses = append(uses, use{seg: g, gen: h.gen, opening: h.opening, headed: true})
			continue
		}
		if !g.stale {
			continue
		}
		seen := map[use]bool{}
		for at := uint32(1); at < s.super.segBlocks; at++ {
			if h, _, ok := s.valid(w, g, at); ok {
				seen[use{seg: g, gen: h.gen, opening: h.opening}] = true
			}
		}
		var newest use
		for u := range seen {
			if u.gen > newest.gen {
				newest = u
			}
		}
		if newest.gen > 0 {
			uses = append(uses, newest)
		}
	}
	slices.SortFunc(uses, func(a, b use) int { return cmp.Compare(a.gen, b.gen) })
	return uses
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
				all = append(all, found{*h, at, slices.Clone(b[:batchFixed+int(h.used)])})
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
	lsn := uint64(0)
	for at := uint32(0); at < s.super.segBlocks; {
		h, b, ok := s.valid(w, u.seg, at)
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
	}
	return nil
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

// intactData reports whether every data block of a batch matches its checksum.
func (s *Store) intactData(w *window, g *segment, at uint32, b []byte, h *batchHead) bool {
	head := slices.Clone(b) // the window's buffer will be overwritten
	ok := true
	err := eachRecord(head, h, func(r *record, data uint32) error {
		if r.kind != kindData || r.flags&flagBad != 0 {
			return nil
		}
		for i := range r.count {
			b := w.block(s.locate(g, at+1+data+i), s.locate(g, s.super.segBlocks))
			ok = ok && b != nil && r.holds(i, b)
		}
		return nil
	})
	return ok && err == nil
}
