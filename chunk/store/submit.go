package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements the path of a request:
//
//  1. check validates the request and the checksums of its data, before the lock is taken.
//  2. handle applies fencing and the version rule with the lock held. It stages an append
//     (append.go) or looks up a read (read.go). If that needs an evicted index page, the request
//     is parked and handled again later (parked_requests.go).
//     Small writes are answered before the index is updated (late_index.go).
//  3. proceed queues the disk operations that are due.
//  4. unlock releases the lock and runs the outbox (outbox.go): disk operations, cached reads, replies.

// proceed runs at the end of each critical section. It retries waiting writes, trims the index and
// queues disk operations.
func (s *Store) proceed(out *outbox) {
	if s.readClock(); s.failed == nil {
		if err := s.settleDebts(out); err != nil {
			s.fail(err, out)
		}
	}
	s.pump(out)
	s.timeCommits()
	s.restock(out)
	if s.closed || s.recovering {
		s.cond.Broadcast()
	}
}

func (s *Store) settleDebts(out *outbox) error {
	if s.low() {
		if err := s.releaseDead(); err != nil {
			return err
		}
		if err := s.compact.step(out, false); err != nil {
			return err
		}
	}
	if s.compressor.budget > 0 {
		s.compressor.step(out)
	}
	s.idx.trim(trimSteps)
	s.fair.beginRound(s.time.now)
	if len(s.waiting) > 0 {
		if err := s.retry(out); err != nil {
			return err
		}
	}
	if err := s.stepMerges(out); err != nil || s.indexRests() {
		return err
	}
	defer s.idx.trim(trimSteps)
	return s.stepIndex(out)
}

// retry handles the waiting requests that fit now, in order. Requests that need only a smaller
// reserve may overtake guest writes, and other volumes overtake one that is above its share.
func (s *Store) retry(out *outbox) error {
	var kept []*held
	var writesWait bool
	for i, w := range s.waiting {
		data, useless := len(w.q.Data) > 0, s.waitingBytes > maxWaiting && s.abandoned(w)
		if data && !useless && (writesWait || s.mustYield(s.vols[w.q.Volume], &w.q)) {
			kept = append(kept, w)
			continue
		}
		if !useless && s.admits(&w.q) == errWait {
			if !data { // nothing after it can fit either
				kept = append(kept, s.waiting[i:]...)
				break
			}
			writesWait = true
			kept = append(kept, w)
			continue
		}
		if s.waitingBytes -= w.bytes(); w == s.fair.heldCommit {
			s.fair.heldCommit = nil
		}
		waiting := len(s.waiting)
		s.fair.granted = true
		err := s.serve(w.c, &w.q, out)
		s.fair.granted = false
		must(len(s.waiting) <= waiting, "an admitted request was made to wait again")
		if err != nil {
			out.fail(w.c, w.q.Kind, w.q.ID, err)
			s.waiting = append(kept, s.waiting[i+1:]...)
			return err
		}
	}
	s.waiting = kept
	return nil
}

// Submit accepts requests. See wire.Sink for when the replies arrive. A read or a write, with its Data and
// Sums, is copied before Submit returns, and Request.Into is filled only until then.
func (s *Store) Submit(reqs []*wire.Request, sink wire.Sink) {
	if len(reqs) == 0 {
		return
	}
	c, out := s.callerOf(sink), outboxes.Get().(*outbox)
	var bad [64]error
	for len(reqs) > 0 {
		part := reqs[:min(len(reqs), len(bad))]
		reqs = reqs[len(part):]
		for i, q := range part {
			bad[i] = s.check(q)
		}
		s.mu.Lock()
		s.readClock()
		for i, q := range part {
			switch {
			case bad[i] != nil:
				out.fail(c, q.Kind, q.ID, bad[i])
			case s.stopped():
				out.fail(c, q.Kind, q.ID, s.refusal())
			default:
				if err := s.serveFirst(c, q, out); err != nil {
					s.fail(err, out)
					out.fail(c, q.Kind, q.ID, s.failed)
				}
			}
		}
		if len(reqs) > 0 {
			s.mu.Unlock()
		}
	}
	s.answerBeforeIndex(out)
	out.keepOpen = true
	s.proceed(out)
	s.unlock(out)
	out.recycle()
}

// serveNew is serve for a request that still refers to its sender's memory. A lent write is copied before
// its sender can recall it. One that was recalled may be changing, so it is copied first and then verified.
func (s *Store) serveNew(c *caller, q *wire.Request, out *outbox) (err error) {
	if q.Kind != wire.Write {
		return s.serve(c, q, out)
	}
	if q.Loan.Use(func() bool { err = s.serve(c, q, out); return true }) {
		return err
	}
	late := *q
	late.Data, late.Loan = slices.Clone(q.Data), nil
	if bad := checkWrite(&late); bad != nil {
		out.fail(c, q.Kind, q.ID, bad)
		return nil
	}
	return s.serve(c, &late, out)
}

// check validates a request's limits, and the checksums of its data unless that is lent.
func (s *Store) check(q *wire.Request) error {
	if q.Store != s.super.ID && !q.Store.IsZero() {
		return status.Errorf(status.NotFound, "store %s is not here, this is %s", q.Store, s.super.ID)
	}
	if q.Kind == wire.Ping {
		return nil
	}
	if q.Volume == 0 {
		return status.Errorf(status.Invalid, "%s request without a volume", q.Kind)
	}
	switch q.Kind {
	case wire.Write, wire.Zero, wire.Read, wire.Digest, wire.List, wire.Install, wire.Merge:
		if q.Chunk == 0 && (q.Kind != wire.List || q.Flags&wire.FlagFrozen == 0) || uint64(q.Block)+uint64(q.Count) > maxChunkBlocks {
			return status.Errorf(status.Invalid, "%s request for blocks beyond any chunk", q.Kind)
		}
	}
	switch q.Kind {
	case wire.Write:
		return checkWrite(q)
	case wire.Zero:
		if q.Count == 0 || q.Version == 0 {
			return status.Errorf(status.Invalid, "zero request of no blocks or without a version")
		}
	case wire.Read:
		if q.Count == 0 || q.Count > wire.MaxIO {
			return status.Errorf(status.Invalid, "read request of %d blocks: 1 to %d are possible", q.Count, wire.MaxIO)
		}
		if !isLong(q.Flags, q.Chain) && !q.Chained() { // a long chain is checked once, by longChain
			return errChain
		}
	case wire.Install:
		return checkInstall(q)
	case wire.Layers:
		return checkLayers(q)
	case wire.MergeDown:
		if q.Chunk == 0 {
			return status.Errorf(status.Invalid, "%s request without a chunk", q.Kind)
		}
	}
	return nil
}

func checkWrite(q *wire.Request) error {
	if q.Version == 0 || q.Count == 0 || q.Count > wire.MaxIO || len(q.Sums) != int(q.Count) || len(q.Data) != int(q.Count)*blockBytes ||
		len(q.Tags) != 0 && len(q.Tags) != int(q.Count) {
		return status.Errorf(status.Invalid, "write request of %d blocks with %d checksums, %d tags and %d bytes, at version %s", q.Count, len(q.Sums), len(q.Tags), len(q.Data), q.Version)
	}
	if q.Loan != nil {
		return nil
	}
	for i, sum := range q.Sums {
		b := q.Block + ids.Block(i)
		if wire.SealedSum(q.Volume, q.Chunk, q.Layer, b, q.Version, q.Data[i*blockBytes:(i+1)*blockBytes], tagsOf(q).at(i)) != sum {
			return status.Errorf(status.Corrupt, "block %d was corrupted in transit to the store", b)
		}
	}
	return nil
}

// tagsOf returns the tags of a Write.
func tagsOf(q *wire.Request) tags {
	if len(q.Tags) == 0 {
		return nil
	}
	return q.Tags
}

// handle performs one validated request. With errMiss it can be repeated. Any other error stops the
// store.
func (s *Store) handle(c *caller, q *wire.Request, out *outbox) error {
	if q.Kind == wire.Ping {
		out.reply(c, &wire.Reply{Kind: q.Kind, ID: q.ID})
		return nil
	}
	v := s.vols[q.Volume]
	free := q.Kind == wire.Layers || q.Flags&wire.FlagFrozen != 0 && (q.Kind == wire.Read || q.Kind == wire.List)
	if v != nil && q.Epoch < v.epoch && !free {
		out.reply(c, &wire.Reply{Kind: q.Kind, ID: q.ID, Status: status.Fenced, Epoch: v.epoch,
			Detail: status.Errorf(status.Fenced, "epoch %d of volume %d has ended: epoch %d was sealed", q.Epoch, q.Volume, v.epoch).Error()})
		return nil
	}
	if !free && v.superseded(c, q.Kind) {
		out.fail(c, q.Kind, q.ID, errSuperseded(q))
		return nil
	}
	if !s.tableAdmits(v, q) {
		out.fail(c, q.Kind, q.ID, errTableFull)
		return nil
	}
	if q.Kind != wire.Drop && s.dropped(q.Volume, q.Chunk, 0) {
		if back, err := s.readmit(v, q); err != nil {
			return err
		} else if !back {
			out.reply(c, &wire.Reply{Kind: q.Kind, ID: q.ID, Status: status.NotFound, Version: ids.Version(s.drops[dropKey{q.Volume, q.Chunk}]),
				Detail: status.Errorf(status.NotFound, "volume %d or its chunk %d was dropped", q.Volume, q.Chunk).Error()})
			return nil
		}
	}
	if appends(q.Kind) {
		if err := s.wantForChange(q); err != nil {
			return err
		}
		err := s.admits(q)
		if err == nil && !s.fair.granted && s.mustYield(v, q) {
			err = errWait
		}
		switch err {
		case nil:
		case errWait:
			s.hold(c, q)
			return nil
		default:
			out.fail(c, q.Kind, q.ID, err)
			return nil
		}
	}
	switch q.Kind {
	case wire.Write, wire.Zero, wire.Install:
		if v != nil && v.layerDropped(q.Layer) && q.Kind != wire.Install {
			out.fail(c, q.Kind, q.ID, status.Errorf(status.NotFound, "layer %d of volume %d was dropped", q.Layer, q.Volume))
			return nil
		}
		return s.change(c, q, out)
	case wire.Read:
		s.defrag.noteRequest(q)
		return s.read(c, v, q, out)
	case wire.Flush:
		return s.flush(c, q, out)
	case wire.Seal, wire.Settle:
		if q.Kind == wire.Seal && !s.vol(q.Volume).acceptWriter(q) {
			out.reply(c, &wire.Reply{Kind: q.Kind, ID: q.ID, Status: status.Fenced, Epoch: q.Epoch,
				Detail: status.Errorf(status.Fenced, "epoch %d of volume %d was sealed for another writer", q.Epoch, q.Volume).Error()})
			return nil
		}
		return s.seal(c, q, out)
	case wire.Drop:
		return s.drop(c, q, out)
	case wire.Newer, wire.Digest, wire.List, wire.Stat, wire.Damaged, wire.Chunks:
		return s.query(c, v, q, out)
	case wire.Layers:
		return s.setLayers(c, v, q, out)
	case wire.Merge, wire.MergeDown:
		return s.merge(c, v, q, out)
	}
	out.fail(c, q.Kind, q.ID, status.Errorf(status.Unsupported, "a store does not support %s requests", q.Kind))
	return nil
}

// superseded reports whether a request arrived on a connection other than the one that sealed the
// volume. The writer has abandoned what it sent on older connections, and may have made the
// replicas identical since.
func (v *vol) superseded(c *caller, k wire.Kind) bool {
	switch k {
	case wire.Seal, wire.Drop:
		return false
	}
	return v != nil && v.sealer != nil && !(c.same && v.sealer == c.sink)
}

func errSuperseded(q *wire.Request) error {
	return status.Errorf(status.Unavailable, "volume %d was sealed over a newer connection", q.Volume)
}

// appends reports whether requests of this kind need space in the log.
func appends(k wire.Kind) bool {
	switch k {
	case wire.Write, wire.Zero, wire.Install, wire.Seal, wire.Settle, wire.Drop, wire.Layers, wire.Merge, wire.MergeDown:
		return true
	}
	return false
}

// vol returns a volume's state, creating it if necessary.
func (s *Store) vol(id ids.VolumeID) *vol {
	v := s.vols[id]
	if v == nil {
		v = &vol{id: id, intact: true, excluded: s.compressor.excludes(id), chunks: map[chunkKey]*chunk{}}
		s.vols[id] = v
		s.volumesAdded.Add(1)
	}
	return v
}

// held is a write that is waiting for space, for the disk or for its volume's share.
type held struct {
	c *caller
	q wire.Request
}

func (h *held) bytes() int64 {
	return int64(len(h.q.Data) + 4*len(h.q.Sums) + 16*len(h.q.Tags) + 48*len(h.q.Entries) + 256)
}

// hold queues a copy of a request until there is space for it.
func (s *Store) hold(c *caller, q *wire.Request) {
	h := s.keep(c, q)
	s.waiting = append(s.waiting, h)
	s.noteHeld(h)
}

// abandoned reports whether a waiting write will be refused, because its writer has since sealed the volume
// over another connection, or was replaced. That writer has sent it again, so its window does not bound the copies.
func (s *Store) abandoned(h *held) bool {
	v := s.vols[h.q.Volume]
	return v != nil && len(h.q.Data) > 0 && (h.q.Epoch < v.epoch || v.superseded(h.c, h.q.Kind))
}

// keep returns a copy of a request that has to wait.
func (s *Store) keep(c *caller, q *wire.Request) *held {
	h := &held{c, *q}
	h.q.Data, h.q.Into, h.q.Loan = slices.Clone(q.Data), nil, nil
	h.q.Sums, h.q.Tags, h.q.Entries = slices.Clone(q.Sums), slices.Clone(q.Tags), slices.Clone(q.Entries)
	s.waitingBytes += h.bytes()
	return h
}

// errWait means that a change must wait, and errFull that it does not fit at all.
var (
	errWait = status.Errorf(status.Unavailable, "the write has to wait")
	errFull = status.Errorf(status.NoSpace, "the store is full: delete or trim data, or add a store")
)

// admits decides whether a change may be staged now. New blocks are rejected once the occupied blocks
// reach the capacity, or the reserve beyond it for writes already in flight. Everything else at
// most waits for compaction or compression.
func (s *Store) admits(q *wire.Request) error {
	blocks, reserve := uint32(len(q.Data)/blockBytes), reserveSystem
	if blocks > 0 {
		reserve = reserveWrites
	}
	if q.Kind == wire.Install {
		blocks += uint32(coveredBlocks(q.Entries)/64) + 1
	}
	most, occupied := s.dataLimit(), s.occupied()
	if q.Flags&wire.FlagPlaced != 0 && occupied+uint64(blocks) > most {
		most = s.lateLimit()
	}
	if blocks > 0 && occupied+uint64(blocks) > most {
		if n := s.fresh(q, s.overcommitted()); n > 0 && occupied+n > most {
			return errFull
		}
	}
	if blocks > 0 && q.Flags&wire.FlagPlaced == 0 && s.idx.directoryRoom() == 0 && s.fresh(q, false) > 0 {
		return errMemoryFull
	}
	changes := q.Kind == wire.Write || q.Kind == wire.Zero || q.Kind == wire.Install
	if room := s.roomFor(blocks, reserve); !room && blocks > 0 && !s.spaceMayFree() {
		return errStarved
	} else if !room || s.stagedBytes() > maxStaged || changes && s.idx.full() || len(q.Data) > 0 && s.compressor.holdsWrites() {
		return errWait
	}
	if q.Kind == wire.Install && !s.formatAdmits(q) {
		return errWait
	}
	return nil
}

// fresh counts the live data blocks that q would add. With growth, it includes the compressed ones that q would
// replace, unless that is a repair.
func (s *Store) fresh(q *wire.Request, growth bool) uint64 {
	n := uint64(0)
	count := func(layer ids.LayerID, b ids.Block) {
		if c := s.chunkOf(q.Volume, q.Chunk, layer); c == nil || !s.idx.isData(c, b) {
			n++
		} else if e, _, _ := s.idx.peek(c, b); growth && isCompressed(e.loc) && q.Flags&wire.FlagRepair == 0 {
			n++
		}
	}
	if q.Kind == wire.Write {
		for i := range q.Count {
			count(q.Layer, q.Block+ids.Block(i))
		}
	}
	for i := range q.Entries {
		if q.Entries[i].Kind == wire.EntryData {
			count(q.Entries[i].Layer, q.Entries[i].Block)
		}
	}
	return n
}

// change stages a Write, Zero or Install and replies once it is written.
func (s *Store) change(c *caller, q *wire.Request, out *outbox) error {
	v := s.vol(q.Volume)
	err := s.label(v, q)
	if err != nil {
		return err
	}
	switch q.Kind {
	case wire.Write:
		err = s.stageRuns(v, q, kindData)
	case wire.Zero:
		err = s.stageRuns(v, q, kindZero)
	default:
		err = s.install(v, q)
	}
	if err != nil {
		return err
	}
	s.compact.idle = false // the change may have made blocks dead
	s.defrag.noteRequest(q)
	rep := wire.NewReply(q.Kind, q.ID)
	rep.Flags = s.noteWrite(v, q)
	if q.Kind != wire.Install && q.Flags&wire.FlagDurable != 0 {
		rep.Flags |= wire.FlagDurable
		s.raiseDurable(v, q.Limit)
		s.commit(c, v, rep, out)
		return nil
	}
	s.replyToChange(c, q, rep, out)
	return nil
}

// stageRuns appends the runs of q for which no higher version is stored.
func (s *Store) stageRuns(v *vol, q *wire.Request, k kind) error {
	c := v.chunk(q.Chunk, q.Layer, true)
	for i := uint32(0); i < q.Count; {
		n, wins, err := s.sameOutcome(c, q.Block+ids.Block(i), q.Count-i, q.Version)
		if err != nil {
			return err
		}
		if wins {
			w := run{kind: k, block: q.Block + ids.Block(i), n: n, version: q.Version}
			if k == kindData {
				w.sums, w.tags, w.data = q.Sums[i:i+n], tagsOf(q).part(int(i), int(i+n)), q.Data[int(i)*blockBytes:int(i+n)*blockBytes]
			}
			if err := s.appendRun(c, w); err != nil {
				return err
			}
			if k == kindData {
				s.defrag.wrote(s, n)
			}
		}
		i += n
	}
	return nil
}

// sameOutcome returns how many blocks from b on, at most n, a write at version ver would all win or
// all lose.
func (s *Store) sameOutcome(c *chunk, b ids.Block, n uint32, ver ids.Version) (run uint32, wins bool, err error) {
	for run < n {
		at := uint32(b) + run
		m := min(pageBlocks-at%pageBlocks, n-run)
		if i, exists := c.find(at / pageBlocks); !exists || c.pages[i].top <= ver {
			if run > 0 && !wins {
				return run, wins, nil
			}
			wins, run = true, run+m
			continue
		}
		for j := range m {
			e, err := s.idx.get(c, ids.Block(at+j))
			if err != nil {
				return 0, false, err
			}
			ok := e.version <= ver
			if run > 0 && ok != wins {
				return run, wins, nil
			}
			wins, run = ok, run+1
		}
	}
	return run, wins, nil
}
