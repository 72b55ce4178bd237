package store

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements recovery:
//
//  1. findUses reads each segment's first batches and finds the heads. What is left in the
//     stage (stage.go), and data that no sync is known to have covered (unsynced.go), is then
//     written to the disk.
//  2. survey determines the log's segments from the newest head and what follows it. Their
//     batches show how far the log must be complete (bound) and how far it is (cut). A gap
//     below bound is damage. The first gap above it is the end of the log.
//  3. The newest checkpoint of the index is loaded (checkpoint_load.go).
//  4. replay applies the rest of the log in LSN order. The newest record of a block wins.
//  5. A new segment is started, and its head is durable before any request is answered. It
//     records where the log was cut, so that the next recovery cuts it there too.
//
// After a kill (same boot ID and stage) everything that was written must be present, so bound is the highest
// written mark. After a power loss it is the highest durable mark. Above bound, a batch whose data
// does not match its checksums ends the log, because neither it nor anything after it was
// guaranteed.
//
// Damage means that lost records may have included the newest version of any block, or a sealed
// epoch. The store cannot tell which, so it takes a new incarnation. Gateways then treat it as out
// of sync and compare it block by block with a good replica before they read from it.
//
// A failed read is not damage. Each step that cannot be undone comes after checkReads, so an Open
// that fails for a read has lost nothing, and can be repeated.

var errDone = errors.New("done")

// recovery is what has been learned about the log while opening the store.
type recovery struct {
	w         window
	long      longList
	uses      []use  // all uses found, sorted by gen
	chain     []use  // those that belong to the log, sorted by gen
	head      *head  // newest complete head below cut
	bound     uint64 // the log must be complete up to here
	cut       uint64 // first LSN that is discarded
	tail      uint32 // blocks that the last segment of chain uses below cut
	top       uint64 // highest LSN seen anywhere
	opening   uint32 // highest opening seen anywhere
	damage    string // the first damage found
	closed    bool   // the log ends with a clean close
	sameBoot  bool   // no reboot or loss of the stage since the newest head was written
	stageLost bool   // the stage has leftovers that cannot be used
	roots     []root // of the checkpoints below cut, newest first
	rebuild   bool   // the newest has turned out to be unusable
	root      *root  // the one that is loaded, or nil
	from      uint64 // LSN covered by it; 0 if none
	read      int64  // bytes of log after from

	mergeSteps int // of a rebuild's progress, after one for each segment of chain
	reported   int // steps

	unsynced []unsynced // the batches above the highest durable mark, by LSN
}

// recover rebuilds the store from its log and makes it ready for requests.
func (s *Store) recover(c *recovery) error {
	c.w, c.cut = newWindow(s.disk), 1<<64-1
	defer c.w.release()
	if err := s.readLog(c); err != nil {
		return err
	}
	if err := s.clearJunk(); err != nil {
		return err
	}
	if err := s.endRun(c.cut - 1); err != nil {
		return err
	}
	// The recovered log may be partly in the page cache only. Sync it before building on it.
	if err := disk.SyncAll(s.disk); err != nil {
		return status.Errorf(status.IO, "sync the disk: %w", err)
	}
	s.adopt(c)
	if err := s.allocateFree(s.least()); err != nil {
		return err
	}
	s.startStage()
	if err := s.firstHead(); err != nil {
		return err
	}
	if err := s.anchorHead(); err != nil {
		return err
	}
	return s.replenish()
}

// readLog takes steps 1 to 4.
func (s *Store) readLog(c *recovery) error {
	if err := s.persist(endsWithChecksum, disk.Extent{Len: offset(logStart)}); err != nil { // these blocks have no marks
		return err
	}
	c.uses = s.findUses(&c.w)
	if err := s.recoverStage(c); err != nil {
		return err
	}
	if err := s.persistUnsynced(c); err != nil {
		return err
	}
	s.readRuns(&c.w)
	err := s.survey(c)
	s.checkUnreadableEnd(c)
	if err := cmp.Or(s.checkReads(c), err); err != nil {
		return err
	}
	if err := s.restoreIndex(c); err != nil {
		return err
	}
	return s.checkReads(c)
}

// survey determines chain, bound and cut.
func (s *Store) survey(c *recovery) error {
	for _, u := range c.uses {
		c.opening = max(c.opening, u.opening)
	}
	for {
		if err := s.chooseHead(c); err != nil {
			return err
		}
		gap, err := s.measure(c)
		if err != nil {
			return err
		}
		if lost, ok := s.firstLost(c); ok {
			gap = lost
			c.damage = fmt.Sprintf("batch %d was written but did not reach the disk completely", lost)
		}
		if gap >= c.cut {
			return nil
		}
		// Repeat without what follows the cut. If that includes the head, the head was never
		// durable, and the segments that an older head lists still exist.
		c.cut = gap
	}
}

// chooseHead selects the newest complete head below cut and lists the log's segments: those that
// the head lists, its own, and those started later.
func (s *Store) chooseHead(c *recovery) error {
	c.head, c.chain, c.roots = nil, nil, nil
	for i := len(c.uses) - 1; i >= 0 && c.head == nil; i-- {
		if c.uses[i].gen < c.cut {
			c.head = s.readHead(&c.w, c.uses[i])
		}
	}
	if c.head == nil {
		return status.Errorf(status.Corrupt, "store %s has no readable segment head left: rebuild it from its peers", s.super.ID)
	}
	if c.head.beyond {
		return status.Errorf(status.Corrupt, "the log of store %s refers to segments that its superblock does not know: rebuild it from its peers", s.super.ID)
	}
	c.sameBoot = s.Keeps(c.head.boot) && !(c.stageLost && c.head.boot == s.boot)
	later := []use{c.head.use}
	for _, u := range c.uses {
		if u.gen > c.head.gen && u.gen < c.cut {
			later = append(later, u)
		}
	}
	// Segments freed after the head may have been reused or discarded.
	gone := map[use]bool{}
	for _, u := range later {
		c.tail = 0
		err := s.scan(&c.w, u, func(h *batchHead, at uint32, b []byte) error {
			if h.lsn >= c.cut {
				return errDone
			}
			c.closed, c.tail = false, at+1+uint32(h.blocks)
			return eachRecord(b, h, func(r *record, _ uint32) error {
				switch r.kind {
				case kindClean:
					c.closed = true
				case kindFree:
					gone[use{seg: s.segs[r.block%uint32(len(s.segs))], gen: r.version}] = true
				case kindRoot:
					c.roots = append(c.roots, rootOf(r)) // duplicates are removed below
				}
				return nil
			})
		})
		if err != nil && err != errDone {
			return err
		}
	}
	for _, u := range slices.AppendSeq(later, maps.Values(c.head.segments)) {
		if !gone[use{seg: u.seg, gen: u.gen}] {
			c.chain = append(c.chain, u)
		}
	}
	slices.SortFunc(c.roots, newestFirst)
	c.roots = slices.Compact(c.roots)
	slices.SortFunc(c.chain, func(a, b use) int { return cmp.Compare(a.gen, b.gen) })
	return nil
}

// tail is a batch beyond the part of the log that is known to be complete.
type tail struct {
	seg *segment
	lsn uint64
	at  uint32
}

// measure sets bound from the marks in the log, and returns the first LSN above it that is missing
// or torn.
func (s *Store) measure(c *recovery) (gap uint64, err error) {
	var tails []tail
	marks := uint64(0)
	// Scan all uses, not only the chain: a segment freed above bound is still on the disk, so its
	// LSNs are not a gap. The newest segment has the highest marks.
	for i, u := range slices.Backward(c.uses) {
		if i+1 < len(c.uses) && c.uses[i+1].gen-1 <= marks {
			break // replay checks the rest
		}
		err := s.scan(&c.w, u, func(h *batchHead, at uint32, _ []byte) error {
			// Ignore the written marks of earlier openings, whose data may since have been lost in
			// a power failure. The sync before this opening's first head covers what is left of it.
			if marks = max(marks, h.durable); c.sameBoot && u.opening >= c.head.opening {
				marks = max(marks, h.written)
			}
			c.top = max(c.top, h.lsn)
			tails = append(tails, tail{u.seg, h.lsn, at})
			return nil
		})
		if err != nil {
			return 0, err
		}
	}
	c.bound = max(c.bound, marks)
	slices.SortFunc(tails, func(a, b tail) int { return cmp.Compare(a.lsn, b.lsn) })
	next := c.bound + 1
	for _, t := range tails {
		if t.lsn <= c.bound {
			continue
		}
		c.w.count = 0
		h, b, ok := s.valid(&c.w, t.seg, t.at)
		if t.lsn != next || !ok || !s.intactData(&c.w, t.seg, t.at, b, &h) {
			break
		}
		next++
	}
	return next, nil
}

// replay applies the log after the checkpoint to the index.
func (s *Store) replay(c *recovery) error {
	maps.Copy(s.drops, c.head.drops)
	for _, l := range c.head.layers {
		if l.packed != nil {
			l.last, l.marks = unpackLayers(l.packed)
		}
		s.applyLayers(l.id, l.last, l.marks)
	}
	s.incarnation = max(c.head.incarnation, s.super.Incarnation)
	s.gaps = c.head.gaps
	for _, k := range slices.SortedFunc(maps.Keys(s.drops), dropKey.compare) {
		if lsn := s.drops[k]; lsn > c.from { // the drop record may be gone, but the checkpoint still has the pages
			s.applyDrop(k, lsn)
		}
	}
	s.back = c.head.back
	for i, u := range c.chain {
		s.reportRebuild(c, i)
		if i%aheadSegments == 0 {
			c.w.ahead = s.scanAhead(c.unread(c.chain[i:min(i+aheadSegments, len(c.chain))]))
		}
		if u.gen == c.head.gen {
			for j := range c.head.volumes {
				s.applyVolume(&c.head.volumes[j])
			}
		}
		last := u.last
		if last == 0 && i+1 < len(c.chain) {
			last = c.chain[i+1].gen - 1
		}
		if u.last > 0 && u.last <= c.from && u.gen < c.head.gen { // covered by the checkpoint
			u.seg.gen, u.seg.opening, u.seg.last, u.seg.tail, u.seg.state = u.gen, u.opening, u.last, u.tail, segClosed
			continue
		}
		expect := u.gen
		if u.gen < c.head.gen {
			expect = max(expect, c.from+1)
		}
		err := s.scan(&c.w, use{seg: u.seg, gen: u.gen, opening: u.opening, last: last, headed: true}, func(h *batchHead, at uint32, b []byte) error {
			if h.lsn >= c.cut {
				return errDone
			}
			s.missing(c, expect, h.lsn-1, u)
			expect = max(expect, h.lsn+1)
			u.seg.tail = at + 1 + uint32(h.blocks)
			return s.replayBatch(c, u, h, at, b)
		})
		if err != nil && err != errDone {
			return err
		}
		last = cmp.Or(last, c.bound)
		if expect <= min(last, c.cut-1) { // partly or entirely lost; its space must still be released
			u.seg.tail = max(u.seg.tail, cmp.Or(u.tail, s.super.segBlocks))
		}
		s.missing(c, expect, min(last, c.cut-1), u)
		u.seg.gen, u.seg.opening, u.seg.last, u.seg.state = u.gen, u.opening, min(last, c.cut-1), segClosed
		if u.last == 0 && i+1 == len(c.chain) {
			u.seg.last = c.cut - 1
		}
	}
	return nil
}

// unread returns the closed segments among uses that replay has yet to read.
func (c *recovery) unread(uses []use) []use {
	return slices.DeleteFunc(slices.Clone(uses), func(u use) bool { return u.last <= c.from || c.w.whole[u.key()] != nil })
}

// gap is a range of LSNs that is known to be lost, in the segment that starts at gen.
type gap struct{ gen, from, to uint64 }

// missing records a gap in a part of the log that should be complete. A gap that is not already
// known is damage.
func (s *Store) missing(c *recovery, from, to uint64, u use) {
	g := gap{u.gen, from, to}
	known := func(o gap) bool { return o.gen == g.gen && o.from <= from && to <= o.to }
	if from > to || slices.ContainsFunc(s.gaps, known) {
		return
	}
	s.gaps = append(s.gaps, g)
	if c.damage == "" {
		c.damage = fmt.Sprintf("batches %d to %d of segment %d are damaged", from, to, u.seg.n)
	}
}

// replayBatch applies the records of one batch.
func (s *Store) replayBatch(c *recovery, u use, h *batchHead, at uint32, b []byte) error {
	s.idx.trim(trimSteps)
	if h.lsn > c.from {
		c.read += offset(1 + uint32(h.blocks))
	}
	return eachRecord(b, h, func(r *record, data uint32) error {
		v, ch := ids.VolumeID(r.volume), ids.ChunkID(r.chunk)
		switch {
		case r.kind <= kindPoison:
			if h.lsn <= c.from || s.dropped(v, ch, h.lsn) || s.vol(v).layerDropped(ids.LayerID(r.layer)) {
				return nil
			}
			if r.kind != kindData {
				u.seg.markRecords++
			}
			return s.index(s.vol(v).chunk(ch, ids.LayerID(r.layer), true), r, s.locationOf(h, r, data), 0)
		case r.kind == kindVolume && !s.dropped(v, 0, h.lsn):
			s.applyVolume(r)
		case r.kind == kindLayers && !s.dropped(v, 0, h.lsn):
			s.applyLayers(v, ids.LayerID(r.layer), marksIn(r))
		case r.kind == kindLongLayers && r.layer != 0 && !s.dropped(v, 0, h.lsn):
			if packed := c.long.add(r); packed != nil {
				last, marks := unpackLayers(packed)
				s.applyLayers(v, last, marks)
			}
		case r.kind == kindDrop:
			k := dropKey{v, ch}
			back := s.back[k] && h.lsn < c.head.gen // the head is newer
			switch {
			case r.flags&flagBack != 0:
				back = back || h.lsn >= c.head.gen
			case h.lsn > c.from:
				s.applyDrop(k, h.lsn)
			default:
				s.drops[k] = max(s.drops[k], h.lsn)
			}
			if delete(s.back, k); back {
				s.back[k] = true
			}
		}
		return nil
	})
}

// applyVolume applies a volume record. Epochs and durable versions only increase.
func (s *Store) applyVolume(r *record) {
	v := s.vol(ids.VolumeID(r.volume))
	v.epoch = max(v.epoch, ids.Epoch(r.layer))
	v.durable = max(v.durable, ids.Version(r.version))
	v.logged = v.durable
	v.intact = r.flags&flagIntact != 0
}

// adopt installs the result of recovery as the store's state.
func (s *Store) adopt(c *recovery) {
	s.stageLost = !c.sameBoot && !c.closed && withoutStage(c.head.boot) == s.cfg.BootID
	s.replayed = c.read
	s.ckpt.loggedBefore = -c.read
	if c.from == 0 { // no checkpoint was loaded, so take one soon
		s.ckpt.loggedBefore = -cmp.Or(s.cfg.CheckpointBytes, defaultCheckpointBytes)
	}
	s.lsn, s.recovered = max(c.top, c.bound, c.cut-1), c.cut-1
	// durable is not s.lsn, because the head that explains the gap is not durable yet. It is
	// written before any batch that claims so.
	s.written, s.durable = s.lsn, c.cut-1
	s.opening = c.opening + 1
	lost := !c.sameBoot && !c.closed
	if c.damage != "" {
		s.note, lost = c.damage+": the store takes a new incarnation and has to be compared with its peers", true
		s.incarnation++
	}
	for _, v := range s.vols {
		v.intact = v.intact && !lost
	}
	s.free, s.unallocated, s.dead, s.pinned = nil, nil, nil, nil
	s.compressor.backlog = s.live
	for _, g := range s.segs {
		g.written = g.tail
		switch {
		case g.state == segFree && g.stale:
			g.stale, g.state, g.tail = false, segLeaving, s.super.segBlocks
			s.pinned = append(s.pinned, g) // discarded once the head is durable
		case g.state == segFree:
			s.unallocated = append(s.unallocated, g)
		case g.state == segClosed && uint64(g.live)+g.marks == 0:
			s.dead = append(s.dead, g)
		}
	}
	if n := len(s.pinned); n > 0 { // tried last, because most or all of its space is still allocated
		s.freed(s.pinned[n-1], &s.unallocated)
		s.pinned = s.pinned[:n-1]
	}
}

// replenish compacts until a few segments are free, if possible. Every Open uses one, so a store
// that repeatedly crashes before compaction makes progress would otherwise run out and never open
// again.
func (s *Store) replenish() error {
	s.mu.Lock()
	s.recovering, s.idx.serving = true, true
	defer func() { s.recovering = false; s.mu.Unlock() }()
	for s.failed == nil && s.freeSegments() <= reserveSystem {
		var out outbox
		lsn := s.lsn
		err := cmp.Or(s.forget(1<<20), s.releaseDead())
		if err == nil {
			err = s.compact.step(&out, true)
		}
		if err != nil {
			s.fail(err, &out)
		}
		s.proceed(&out)
		idle := s.lsn == lsn && !s.compact.reading && s.discards == 0 && len(s.idx.fetching) == 0
		s.unlock(&out)
		s.mu.Lock()
		for s.failed == nil && len(s.idx.retries) == 0 && (s.writing != nil || s.syncing || s.compact.reading || s.discards > 0 || s.idx.inFlight > 0) {
			s.cond.Wait()
		}
		if idle || len(s.idx.retries) > 0 {
			break // nothing more can be freed
		}
	}
	if s.failed == errPage { // the caller of Open learns of it from IndexDamaged, as at any later time
		return nil
	}
	return s.failed
}

// firstHead opens a segment and waits until its head is durable.
func (s *Store) firstHead() error {
	var out outbox
	s.mu.Lock()
	if err := s.openSegment(); err != nil {
		s.unlock(&out)
		return err
	}
	s.headed = s.lsn
	return s.awaitStaged(&out, func(out *outbox) {
		stale := s.pinned
		s.pinned = nil
		s.discard(stale, out)
	})
}
