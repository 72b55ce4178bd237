// This file writes the head of a segment: a snapshot of the store's global tables.

package store

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// writeHead starts the open segment with all of the store's global state. The first record holds
// the number of batches in the head and the checksum of its tables, so that parts of two attempts
// never combine into one head.
func (s *Store) writeHead() error {
	s.inHead = true
	defer func() { s.inHead = false }()
	info := record{kind: kindHead, volume: uint64(s.incarnation), count: uint32(len(s.boot))}
	st, err := s.append(&info, len(s.boot))
	if err != nil {
		return err
	}
	copy(st.payload, s.boot)
	g, at := s.group, batchFixed // info is the first record of the group
	first := s.lsn

	w := tableWriter{s: s}
	for _, seg := range s.segs {
		if seg.state == segClosed {
			w.add(kindSegments, uint64(seg.n)|uint64(seg.opening)<<32, seg.gen, seg.last|uint64(seg.tail)<<lastBits)
		}
	}
	// Sorted, so that the same requests always produce the same bytes.
	volumes := slices.Sorted(maps.Keys(s.vols))
	for _, id := range volumes {
		v := s.vols[id]
		r := v.record()
		w.add(kindVolumes, uint64(id), uint64(r.layer)|uint64(r.flags)<<32, r.version)
		v.logged = v.durable
	}
	for _, id := range volumes {
		v := s.vols[id]
		if v.packed != nil {
			tableEntries(v.packedEntries(), func(a, b, c uint64) { w.add(kindLongLayers, a, b, c) })
			continue
		}
		for _, m := range v.marks {
			w.add(kindLayerTable, uint64(id), uint64(m.id)|uint64(m.into)<<32, uint64(v.lastLayer)|uint64(m.distance)<<32)
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(s.drops), dropKey.compare) {
		lsn := s.drops[k]
		w.add(kindDrops, uint64(k.volume), uint64(k.chunk), lsn)
		if s.back[k] {
			w.add(kindDrops, uint64(k.volume), uint64(k.chunk), lsn)
		}
	}
	for _, g := range s.gaps {
		w.add(kindGaps, g.gen, g.from, g.to)
	}
	w.flush()
	for i := range s.roots[:min(len(s.roots), maxRoots)] {
		w.root(s.roots[i].record())
	}
	info.chunk, info.block = s.lsn-first+1, w.sum
	info.encode(g.buf[at:])
	return w.err
}

// tableWriter packs table entries into records, one kind per record.
type tableWriter struct {
	s    *Store
	kind kind
	buf  []byte // pending entries, at most one batch
	sum  uint32
	err  error
}

func (w *tableWriter) add(k kind, a, b, c uint64) {
	if k != w.kind || len(w.buf)+tableEntry > batchRoom-recordFixed {
		w.flush()
	}
	w.kind = k
	w.buf = le.AppendUint64(w.buf, a)
	w.buf = le.AppendUint64(w.buf, b)
	w.buf = le.AppendUint64(w.buf, c)
}

func (w *tableWriter) flush() {
	if len(w.buf) == 0 || w.err != nil {
		return
	}
	r := record{kind: w.kind, count: uint32(len(w.buf) / tableEntry)}
	st, err := w.s.append(&r, len(w.buf))
	if err != nil {
		w.err = err
		return
	}
	copy(st.payload, w.buf)
	w.sum = tableSum(w.sum, w.kind, w.buf)
	w.buf = w.buf[:0]
}

// root appends the root of a checkpoint.
func (w *tableWriter) root(r record) {
	if w.err == nil {
		_, w.err = w.s.append(&r, 0)
		w.sum = rootSum(w.sum, &r)
	}
}

// rootSum adds a root to a head's checksum.
func rootSum(sum uint32, r *record) uint32 {
	var b [recordFixed]byte
	r.encode(b[:])
	return tableSum(sum, kindRoot, b[:])
}

// maxRoots is the number of checkpoints that a head lists. They may include one whose root is not
// durable yet, because the head follows that root in the log.
const maxRoots = 3

// lastBits is the width of the last LSN in the segment table.
const lastBits = 48

// tableSum adds one table record to a head's checksum.
func tableSum(sum uint32, k kind, entries []byte) uint32 {
	return (sum*31+uint32(k))*0x9e3779b1 ^ wire.Checksum(entries)
}

// tableEntries calls f for each entry of a table record.
func tableEntries(payload []byte, f func(a, b, c uint64)) {
	for ; len(payload) >= tableEntry; payload = payload[tableEntry:] {
		f(le.Uint64(payload), le.Uint64(payload[8:]), le.Uint64(payload[16:]))
	}
}

// dropKey identifies a dropped chunk, or a whole volume if chunk is 0.
type dropKey struct {
	volume ids.VolumeID
	chunk  ids.ChunkID
}

func (k dropKey) compare(o dropKey) int {
	return cmp.Or(cmp.Compare(k.volume, o.volume), cmp.Compare(k.chunk, o.chunk))
}

// dropped reports whether a later drop has invalidated the chunk's record with this LSN.
func (s *Store) dropped(v ids.VolumeID, c ids.ChunkID, lsn uint64) bool {
	if len(s.drops) == 0 {
		return false
	}
	return s.drops[dropKey{v, 0}] > lsn || s.drops[dropKey{v, c}] > lsn
}

// pruneGaps forgets the gaps of segments that have been freed.
func (s *Store) pruneGaps() {
	s.gaps = slices.DeleteFunc(s.gaps, func(p gap) bool {
		return !slices.ContainsFunc(s.segs, func(g *segment) bool { return g.state == segClosed && g.gen == p.gen })
	})
}

// pruneDrops forgets the drops that are older than every segment in use and every kept checkpoint.
func (s *Store) pruneDrops() {
	if len(s.leaving) > 0 {
		return // their pages would collide with those of a returning volume
	}
	oldest := s.lsn
	for _, r := range s.roots {
		oldest = min(oldest, r.from+1)
	}
	if k := &s.ckpt; k.on && k.phase != checkpointUncut { // its root may not be among them yet
		oldest = min(oldest, k.root.from+1)
	}
	for _, g := range s.segs {
		if g.gen != 0 {
			oldest = min(oldest, g.gen)
		}
	}
	for k, lsn := range s.drops {
		if lsn < oldest {
			delete(s.drops, k)
			delete(s.back, k)
		}
	}
}
