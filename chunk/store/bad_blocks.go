package store

import (
	"cmp"
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file keeps the list of blocks that are known to be unreadable, whether a scrub, a read or
// compaction found them. Gateways request those of their volumes (wire.Damaged) and repair them from
// a good replica. The store's owner saves the list, because the log records only those that were moved.

const (
	// maxBad limits the bad blocks that are remembered. Poison, which may never be repaired, gets only
	// half of that. A further scrub finds the rest (ScrubDue).
	maxBad = 1 << 16
	// noPass marks a block that no scrub has found yet. A pass still counts it as its own finding.
	noPass = math.MaxUint64
	// badBytes is the size of an encoded block: volume u64, chunk u64, layer u32, block u32, version u64,
	// location u64, checksum u32, kind u8. One more byte follows the last block if some were missed.
	badBytes = 45
)

// Bad is a live block that cannot be read: its data is corrupt, or it has no intact replica left
// (poison).
type Bad struct {
	Volume  ids.VolumeID
	Chunk   ids.ChunkID
	Layer   ids.LayerID
	Block   ids.Block
	Version ids.Version
}

type badKey struct {
	v ids.VolumeID
	c ids.ChunkID
	l ids.LayerID
	b ids.Block
}

// badEntry is the index entry of a bad block, and the scrub pass that found it.
type badEntry struct {
	entry
	pass uint64 // number of passes completed before
}

// badList holds the bad blocks. It may also hold blocks that have been replaced since (stillBad).
type badList struct {
	known   map[badKey]badEntry
	changes uint64
	missed  bool // since the last scrub began, a block has found no room, or the disk seems overwritten
}

func (l *badList) set(k badKey, e badEntry) {
	old, ok := l.known[k]
	if !ok && (len(l.known) >= maxBad || e.kind == kindPoison && len(l.known) >= maxBad/2) {
		l.setMissed(true)
		return
	}
	if l.known == nil {
		l.known = map[badKey]badEntry{}
	}
	if l.known[k] = e; old.entry != e.entry {
		l.changes++
	}
}

func (l *badList) setMissed(missed bool) {
	if l.missed != missed {
		l.missed = missed
		l.changes++
	}
}

// ScrubDue reports whether the list may lack bad blocks, and has room for them now.
func (s *Store) ScrubDue() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bad.missed && len(s.bad.known) < maxBad/2
}

// add records a block that was not found by a scrub.
func (l *badList) add(k badKey, e entry) {
	pass := uint64(noPass)
	if old, ok := l.known[k]; ok && old.version == e.version {
		pass = old.pass
	}
	l.set(k, badEntry{e, pass})
}

// noteRecord records the blocks of a record that is poison, or a copy of corrupt data, and forgets those that
// another record replaces. loc is as for Store.index.
func (l *badList) noteRecord(c *chunk, r *record, loc uint64) {
	bad := r.kind == kindPoison || r.kind == kindData && r.flags&flagBad != 0
	if !bad && len(l.known) == 0 {
		return
	}
	if !bad && len(l.known) < int(r.count) {
		for k := range l.known {
			if k.v == c.v.id && k.c == c.id && k.l == c.layer && uint32(k.b)-r.block < r.count {
				l.forget(k)
			}
		}
		return
	}
	for i := range r.count {
		k := badKey{c.v.id, c.id, c.layer, ids.Block(r.block + i)}
		if !bad {
			if _, ok := l.known[k]; ok {
				l.forget(k)
			}
			continue
		}
		e := entry{version: ids.Version(r.version), loc: loc, kind: r.kind}
		if r.kind == kindData {
			e.loc, e.sum = loc+uint64(i), r.sum(i)
		}
		l.add(k, e)
	}
}

func (l *badList) forget(k badKey) {
	delete(l.known, k)
	l.changes++
}

// BadBlocks lists the live blocks that are known to be bad.
func (s *Store) BadBlocks() []Bad {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Bad
	for k, e := range s.bad.known {
		if s.stillBad(k, e.entry) {
			out = append(out, Bad{k.v, k.c, k.l, k.b, e.version})
		}
	}
	slices.SortFunc(out, func(a, b Bad) int {
		return cmp.Or(cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Chunk, b.Chunk), cmp.Compare(a.Layer, b.Layer), cmp.Compare(a.Block, b.Block))
	})
	return out
}

// stillBad reports whether a listed block is unchanged. If not, it was overwritten, repaired or
// dropped, and stillBad forgets it.
func (s *Store) stillBad(k badKey, e entry) bool {
	same := s.mayPointTo(k, e)
	if !same {
		s.bad.forget(k)
	}
	return same
}

// mayPointTo reports whether the index may have the entry e for a block. It fetches no page.
func (s *Store) mayPointTo(k badKey, e entry) bool {
	c := s.chunkOf(k.v, k.c, k.l)
	if c == nil {
		return false
	}
	if now, _, known := s.idx.peek(c, k.b); known {
		return now == e
	}
	return e.kind != kindData || inLog(e.loc, 1, s.super.blocks()) && s.counted(e.loc)
}

// damaged handles a gateway's request for the bad blocks of its volume. Poison comes last, because it is
// less likely to have a good copy.
func (s *Store) damaged(q *wire.Request, rep *wire.Reply) error {
	var keys []badKey
	for k := range s.bad.known {
		if k.v == q.Volume {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, func(a, b badKey) int {
		return cmp.Or(cmp.Compare(a.c, b.c), cmp.Compare(a.l, b.l), cmp.Compare(a.b, b.b))
	})
	for _, k := range keys[:min(len(keys), scanPages)] {
		s.idx.want(s.chunkOf(k.v, k.c, k.l), k.b, 1)
	}
	if err := s.idx.miss(); err != nil {
		return err
	}
	var poison []wire.Entry
	for _, k := range keys {
		switch e := s.bad.known[k]; {
		case !s.stillBad(k, e.entry):
		case e.kind == kindPoison:
			poison = append(poison, wire.Entry{Chunk: k.c, Layer: k.l, Block: k.b, Version: e.version, Kind: wire.EntryPoison})
		default:
			tag, err := s.idx.tag(s.chunkOf(k.v, k.c, k.l), k.b)
			if err != nil {
				continue // its page is fetched once the earlier blocks are repaired
			}
			rep.Entries = append(rep.Entries, wire.Entry{Chunk: k.c, Layer: k.l, Block: k.b, Version: e.version, Kind: wire.EntryData, Sum: e.sum, Tag: tag})
		}
	}
	rep.Entries = append(rep.Entries, poison...)
	n := wire.MaxEntries
	if q.Count > 0 {
		n = min(n, int(q.Count))
	}
	if len(rep.Entries) > n {
		rep.Entries, rep.Flags = rep.Entries[:n], rep.Flags|wire.FlagMore
	}
	return nil
}

// BadChanges returns a number that changes whenever the result of EncodeBad does.
func (s *Store) BadChanges() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bad.changes
}

// EncodeBad returns the bad blocks, for Config.KnownBad. It also works on a closed store.
func (s *Store) EncodeBad() (b []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, e := range s.bad.known {
		b = le.AppendUint64(le.AppendUint64(b, uint64(k.v)), uint64(k.c))
		b = le.AppendUint32(le.AppendUint32(b, uint32(k.l)), uint32(k.b))
		b = le.AppendUint64(le.AppendUint64(b, uint64(e.version)), e.loc)
		b = append(le.AppendUint32(b, e.sum), byte(e.kind))
	}
	if s.bad.missed {
		b = append(b, 1)
	}
	return b
}

// recallBad adds the encoded blocks that the index still points to, so the list may be outdated.
func (s *Store) recallBad(list []byte) {
	s.bad.setMissed(s.bad.missed || len(list)%badBytes == 1)
	for b := list; len(b) >= badBytes; b = b[badBytes:] {
		k := badKey{ids.VolumeID(le.Uint64(b)), ids.ChunkID(le.Uint64(b[8:])), ids.LayerID(le.Uint32(b[16:])), ids.Block(le.Uint32(b[20:]))}
		e := entry{version: ids.Version(le.Uint64(b[24:])), loc: le.Uint64(b[32:]), sum: le.Uint32(b[40:]), kind: kind(b[44])}
		if e.loc != 0 && s.mayPointTo(k, e) {
			s.bad.add(k, e)
		}
	}
}
