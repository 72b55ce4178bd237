package store

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// This file implements checkpoints of the index:
//
//  1. Cut. The log's open batch is closed, so that the journal (journal.go) describes the index as of
//     the LSN from. A manifest lists the journal's pieces, and the marks of each segment.
//  2. Once all that is written, one sync of the log makes it durable.
//  3. A root, which names from and the manifest, is appended to the log.
//  4. Once the root is durable, the index segments that only the previous checkpoint needs are freed.
//
// Recovery loads the newest root and replays the log after from. If that checkpoint is damaged, it rebuilds
// the index (index_rebuild.go). A checkpoint pins no segment of the log: if the index as of from points into
// a segment that has since been freed, a record after from supersedes that entry. The exception is a drop
// that the log has forgotten. Drops are therefore remembered until no kept checkpoint is older (pruneDrops),
// and there is no cut while dropped pages are still being removed from the index.

const (
	// defaultCheckpointBytes is the amount of log between checkpoints. Replaying 1 GiB of 4 KiB writes takes
	// about a second.
	defaultCheckpointBytes = 128 << 20
	// A store with a low write rate takes a checkpoint earlier, which keeps its next recovery short too.
	lateCheckpointAfter = 30 * time.Second
	lateCheckpointBytes = 8 << 20
	// A replay merges no deltas, and a short log of trims can have many. So a checkpoint is also due when
	// they would take a third of the deltas' memory, and at least minMarkMemory.
	minMarkMemory = 1 << 20
)

// root identifies a checkpoint. It is a record in the log and is repeated in segment heads.
type root struct {
	at       uint64      // an LSN, which orders the roots
	from     uint64      // replay starts after this LSN
	manifest checkedBlob // empty to say that there is no checkpoint
	oldPages uint64      // see oldRoot
}

func (r *root) record() record {
	m := r.manifest
	return record{kind: kindRoot, flags: flagOwn, volume: r.at, chunk: r.from, version: uint64(m.off), layer: m.size, block: m.sum}
}

func rootOf(r *record) root {
	if r.flags&flagOwn == 0 {
		return oldRoot(r)
	}
	return root{at: r.volume, from: r.chunk, manifest: checkedBlob{blob{int64(r.version), r.layer}, r.block}}
}

// newestFirst orders roots.
func newestFirst(a, b root) int {
	return cmp.Or(cmp.Compare(b.at, a.at), cmp.Compare(a.manifest.size, b.manifest.size), cmp.Compare(b.from, a.from))
}

// checkpoint is the state of the checkpoint in progress, if any.
type checkpoint struct {
	on           bool
	phase        checkpointPhase
	root         root
	writes       uint64     // it needs so many writes of the area
	frees        []*segment // of the area
	loggedBefore int64      // bytes logged at the last cut
	began        time.Duration
	hurry        bool // a caller is waiting for it
}

type checkpointPhase uint8

const (
	checkpointUncut checkpointPhase = iota
	checkpointWriting
	checkpointSyncing // the area, or the root
	checkpointSynced
)

func (s *Store) checkpointLag() int64 { return s.logged - s.ckpt.loggedBefore }

// checkpointDue reports whether enough has been logged since the last checkpoint, or whether one would free space.
func (s *Store) checkpointDue() bool {
	if s.idx.markMemory >= max(s.idx.deltaBudget()/3, minMarkMemory) || s.journal.renewed() {
		return true
	}
	lag := s.checkpointLag()
	late := s.stepped-s.ckpt.began >= lateCheckpointAfter && (lag >= lateCheckpointBytes || s.compressor.unsaved)
	return late || lag >= cmp.Or(s.cfg.CheckpointBytes, defaultCheckpointBytes) || slices.ContainsFunc(s.area.segs, s.area.unused)
}

func (s *Store) mayCheckpoint() bool { return !s.ckpt.on && len(s.leaving) == 0 }

// Checkpoint starts a checkpoint at full speed, to shorten an imminent reopen, unless there is
// little to replay. Requests continue meanwhile. Checkpointing reports when it is done.
func (s *Store) Checkpoint() {
	var out outbox
	s.mu.Lock()
	if s.failed == nil && !s.closed {
		if s.mayCheckpoint() && s.checkpointLag() >= lateCheckpointBytes {
			s.beginCheckpoint()
		}
		s.ckpt.hurry = s.ckpt.on
		s.proceed(&out)
	}
	s.unlock(&out)
}

// Checkpointing reports whether a checkpoint is in progress.
func (s *Store) Checkpointing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ckpt.on && s.failed == nil
}

func (s *Store) beginCheckpoint() {
	s.ckpt = checkpoint{on: true, loggedBefore: s.ckpt.loggedBefore, began: s.stepped}
}

// stepCheckpoint takes the next step of the checkpoint in progress, if it can.
func (s *Store) stepCheckpoint() error {
	k := &s.ckpt
	if !k.on || !s.roomFor(0, reserveSystem) {
		return nil
	}
	switch {
	case k.phase == checkpointUncut:
		return s.cutCheckpoint()
	case k.phase == checkpointWriting && s.area.written >= k.writes:
		if err := s.makeRoom(batchRoom, 0); err != nil { // the sync of a new batch covers the area's writes
			return err
		}
		k.phase = checkpointSyncing
		s.whenDurable(func(*outbox) { k.phase = checkpointSynced })
	case k.phase == checkpointSynced:
		k.phase, k.root.at = checkpointSyncing, s.lsn
		if _, err := s.append(new(k.root.record()), 0); err != nil {
			return err
		}
		s.roots = slices.Insert(s.roots, 0, k.root)
		s.whenDurable(s.endCheckpoint)
	}
	return nil
}

func (s *Store) cutCheckpoint() error {
	k, j := &s.ckpt, &s.journal
	if !j.complete || len(s.leaving) > 0 || !s.areaHasRoom(s.writeBytes()) {
		return nil
	}
	if j.endPiece(); !s.placeJournal() {
		return nil
	}
	manifest, ok := s.addCheckedBlob(s.encodeManifest())
	if !ok {
		return nil
	}
	from := s.lsn
	if err := s.makeRoom(batchRoom, 0); err != nil {
		return err
	}
	from = min(from, s.lsn-1) // an empty batch stays open
	s.area.filling, j.renewing = false, j.renewing && !j.renewed()
	k.phase, k.root, k.writes = checkpointWriting, root{from: from, manifest: manifest}, s.area.written+uint64(len(s.area.queue))
	k.frees, k.loggedBefore, s.idx.markMemory, s.compressor.unsaved = s.area.takeUnused(), s.logged, 0, false
	return nil
}

// endCheckpoint is called once the root is durable.
func (s *Store) endCheckpoint(out *outbox) {
	k := &s.ckpt
	if k.on, k.hurry = false, false; s.area.damaged {
		return
	}
	if s.roots = s.roots[:1]; len(k.frees) > 0 {
		s.discardMarked(k.frees, out)
	}
}

// encodeManifest returns the number of pieces, and for each its offset, size and checksum u32. For each
// segment with marks follow its number, its marks and their records. In format 7, two zeros and the counters of
// compression follow.
func (s *Store) encodeManifest() []byte {
	b := binary.AppendUvarint(nil, uint64(len(s.journal.pieces)))
	for _, at := range s.journal.pieces {
		b = le.AppendUint32(binary.AppendUvarint(binary.AppendUvarint(b, uint64(at.off)), uint64(at.size)), at.sum)
	}
	for _, g := range s.segs {
		if g.marks > 0 {
			b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, uint64(g.n)), g.marks), uint64(g.markRecords))
		}
	}
	if s.super.format >= formatEras {
		b = s.appendCompression(append(b, 0, 0))
	}
	return b
}

// appendCompression appends the number of excluded volumes and their IDs. For each segment that has savings or tried
// blocks follow its number, its saved bytes and its untried blocks.
func (s *Store) appendCompression(b []byte) []byte {
	excluded := slices.DeleteFunc(slices.Sorted(maps.Keys(s.vols)), func(id ids.VolumeID) bool { return !s.vols[id].excluded })
	b = binary.AppendUvarint(b, uint64(len(excluded)))
	for _, id := range excluded {
		b = binary.AppendUvarint(b, uint64(id))
	}
	for _, g := range s.segs {
		if g.saved > 0 || g.untried < g.live {
			b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, uint64(g.n)), uint64(g.saved)), uint64(g.untried))
		}
	}
	return b
}

// decodeCompression sets these counters once the journal is loaded. b is empty in a manifest of format 6.
func (s *Store) decodeCompression(b []byte) bool {
	for _, g := range s.segs {
		g.untried = g.live
	}
	d := decoder{b: b}
	if !d.more() {
		return true
	}
	for n := d.number(); n > 0 && !d.bad; n-- {
		if v := s.vols[ids.VolumeID(d.number())]; v != nil {
			v.excluded = true
		}
	}
	for d.more() {
		g, saved, untried := s.segs[d.upTo(uint64(len(s.segs)-1))], d.upTo(math.MaxUint32), d.upTo(math.MaxUint32)
		if g.live > 0 { // otherwise it has been freed since
			s.saved += saved - uint64(g.saved)
			g.saved, g.untried = uint32(saved), uint32(untried)
		}
	}
	return !d.bad
}

// decodeManifest sets the marks of the segments, and returns the pieces and the counters of compression.
func (s *Store) decodeManifest(b []byte) (pieces []checkedBlob, counters []byte, ok bool) {
	d := decoder{b: b}
	for n := d.number(); n > 0 && !d.bad; n-- {
		at := checkedBlob{blob{int64(d.upTo(math.MaxInt64)), uint32(d.upTo(math.MaxUint32))}, le.Uint32(d.bytes(sumBytes))}
		pieces = append(pieces, at)
		d.require(s.isBlob(at.blob))
	}
	for d.more() {
		g := s.segs[d.upTo(uint64(len(s.segs)-1))]
		marks := d.number()
		if marks == 0 {
			break
		}
		g.marks, g.markRecords = marks, uint32(d.upTo(math.MaxUint32))
	}
	return pieces, d.b, !d.bad
}
