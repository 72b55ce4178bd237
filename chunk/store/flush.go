// This file implements syncs and the requests that wait for one: Flush, Seal, Settle and Drop.

package store

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// syncWait waits until everything up to lsn is durable. Exactly one of rep and then is set.
type syncWait struct {
	lsn  uint64
	c    *caller
	rep  *wire.Reply
	then func(*outbox) // called under the lock

	until deadline // if set, rep is sent by then anyway (copy_pressure.go)
}

// flush handles a Flush.
func (s *Store) flush(c *caller, q *wire.Request, out *outbox) error {
	v, rep := s.vol(q.Volume), &wire.Reply{Kind: q.Kind, ID: q.ID}
	if s.raiseDurable(v, q.Durable); q.Flags&wire.FlagNoSync != 0 {
		out.reply(c, rep)
		return nil
	}
	s.habit.flushed()
	s.commit(c, v, rep, out)
	return nil
}

// commit replies to a Flush, or to a Write or Zero with FlagDurable, once everything staged is durable.
func (s *Store) commit(c *caller, v *vol, rep *wire.Reply, out *outbox) {
	s.noteFlush(v)
	s.durably(c, rep, out)
}

// raiseDurable takes a volume's durable version from its writer. It is logged only with the next batch,
// because recovering a lower one merely causes extra work.
func (s *Store) raiseDurable(v *vol, to ids.Version) {
	if to > v.durable {
		if v.durable == v.logged {
			s.unlogged = append(s.unlogged, v)
		}
		v.durable = to
	}
}

// flushPredictor detects workloads that flush after every write, such as a database log. The sync
// then starts right after the write, while the reply and the flush are still in transit. It serves writers that
// do not send FlagDurable.
type flushPredictor struct {
	unflushed bool // a group was written since the last flush
	streak    int  // consecutive groups followed by a flush, ≤ flushStreak
}

const flushStreak = 4

func (h *flushPredictor) wrote() {
	if h.unflushed {
		h.streak = 0
	}
	h.unflushed = true
}

func (h *flushPredictor) flushed() {
	if h.unflushed {
		h.streak, h.unflushed = min(h.streak+1, flushStreak), false
	}
}

func (h *flushPredictor) expectsFlush() bool { return h.unflushed && h.streak == flushStreak }

// durably sends rep once everything staged so far is durable. It adds the log position to the
// reply.
func (s *Store) durably(c *caller, rep *wire.Reply, out *outbox) {
	if s.run.active() {
		rep.Count64 = s.reach(s.lsn)
	}
	if s.durable >= s.lsn {
		out.reply(c, rep)
		return
	}
	s.syncs = append(s.syncs, syncWait{lsn: s.lsn, c: c, rep: rep})
}

// whenDurable calls then once everything staged so far is durable.
func (s *Store) whenDurable(then func(*outbox)) {
	s.syncs = append(s.syncs, syncWait{lsn: s.lsn, then: then})
}

// SyncSoon starts making all staged data durable, in anticipation of a flush.
func (s *Store) SyncSoon() {
	var out outbox
	s.mu.Lock()
	if s.failed == nil && !s.closed && s.durable < s.lsn && len(s.syncs) == 0 {
		s.whenDurable(func(*outbox) {})
		s.pump(&out)
	}
	s.unlock(&out)
}

// awaitStaged releases the lock and waits until everything staged is durable and then has been
// called.
func (s *Store) awaitStaged(out *outbox, then func(*outbox)) error {
	done := false
	s.syncs = append(s.syncs, syncWait{lsn: s.lsn, then: func(out *outbox) {
		done = true
		then(out)
	}})
	s.pump(out)
	s.unlock(out)
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.failed == nil && !done {
		s.cond.Wait()
	}
	return s.failed
}

// syncEvery is the most that is written before the store syncs on its own. A sync of gigabytes
// would delay flushes, compaction, and the next recovery after a kill.
const syncEvery = 64 << 20

// startSync starts a sync if a waiter's data has been written. Only one sync runs at a time. The
// next one covers all waiters that arrive meanwhile, for all volumes.
func (s *Store) startSync(out *outbox) {
	wanted := len(s.syncs) > 0 && s.syncs[0].lsn <= s.written || s.habit.expectsFlush() && s.durable < s.written
	if s.syncing || !wanted && s.logged-s.syncedFrom < syncEvery {
		return
	}
	s.syncBegan, s.syncBytes = s.time.now, int(s.logged-s.syncedFrom)
	s.syncedFrom = s.logged
	s.syncing = true
	target := s.written
	out.ops = append(out.ops, &disk.Op{Kind: disk.Sync, Done: func(err error) { s.synced(target, err) }})
}

// synced completes the sync that covers everything up to target.
func (s *Store) synced(target uint64, err error) {
	if err != nil && s.cfg.SyncFailed != nil {
		if noted := s.cfg.SyncFailed(s.Position()); noted != nil {
			err = fmt.Errorf("%w (and %w)", err, noted)
		}
	}
	var out outbox
	s.mu.Lock()
	s.syncing = false
	switch {
	case err != nil:
		s.fail(status.Errorf(status.IO, "sync the disk: %w", err), &out)
	case s.failed == nil:
		must(s.durable <= target && target <= s.written, "a sync covers an LSN out of range")
		s.durable = target
		s.readClock()
		s.chargeSync(s.syncBegan, s.syncBytes)
		due := 0
		for due < len(s.syncs) && s.syncs[due].lsn <= target {
			due++
		}
		waits := s.syncs[:due:due]
		s.syncs = s.syncs[due:]
		for _, w := range waits {
			if w.then != nil {
				w.then(&out)
			} else {
				out.reply(w.c, w.rep)
			}
		}
		s.proceed(&out)
	}
	s.cond.Broadcast()
	s.unlock(&out)
}

// seal handles Seal, which raises the volume's epoch, and Settle, which declares its replicas
// identical. The record is durable before the reply.
func (s *Store) seal(c *caller, q *wire.Request, out *outbox) error {
	v := s.vol(q.Volume)
	changed := q.Epoch > v.epoch
	if q.Kind == wire.Seal {
		if !changed && q.Count < v.sealed { // a delayed request
			out.fail(c, q.Kind, q.ID, errSuperseded(q))
			return nil
		}
		v.sealed = q.Count
	}
	must(q.Epoch >= v.epoch, "a volume's epoch must not decrease")
	v.epoch = q.Epoch
	if q.Kind == wire.Settle {
		changed = changed || !v.intact || q.Durable > v.durable
		v.intact, v.durable = true, max(v.durable, q.Durable)
	}
	if changed {
		r := v.record()
		if _, err := s.append(&r, 0); err != nil {
			return err
		}
		v.logged = v.durable
	}
	rep := &wire.Reply{Kind: q.Kind, ID: q.ID, Epoch: v.epoch}
	if q.Kind == wire.Seal {
		if c.same {
			v.sealer = c.sink
		}
		s.abortMerges(func(m *merge) bool { return m.v == v }, status.Unavailable, "the volume was sealed again", out)
		rep.Version, rep.Durable, rep.Incarnation = v.high, v.durable, s.incarnation
		if s.run.active() {
			rep.SetRuns(wire.Runs{Current: s.run.Last, Previous: s.previous.Last, PreviousEnd: s.previous.End})
		}
		if rep.Flags = wire.FlagTags | wire.FlagUnreadable | wire.FlagDurable | wire.FlagRanges; v.intact {
			rep.Flags |= wire.FlagIntact
		}
	}
	s.durably(c, rep, out)
	return nil
}

// acceptWriter records the writer of a Seal request. It returns false if the epoch has another
// writer.
func (v *vol) acceptWriter(q *wire.Request) bool {
	who, none := [2]uint64{uint64(q.Version), uint64(q.Limit)}, [2]uint64{}
	if q.Epoch == v.epoch {
		if who == none {
			return true
		}
		if v.writer != none && v.writer != who {
			return false
		}
	}
	v.writer = who
	return true
}

// drop durably deletes a chunk or a volume. Its record invalidates all of their records with a
// lower LSN.
func (s *Store) drop(c *caller, q *wire.Request, out *outbox) error {
	if _, err := s.append(&record{kind: kindDrop, volume: uint64(q.Volume), chunk: uint64(q.Chunk)}, 0); err != nil {
		return err
	}
	s.applyDrop(dropKey{q.Volume, q.Chunk}, s.lsn)
	s.abortMerges(func(m *merge) bool { return m.v.id == q.Volume && (q.Chunk == 0 || m.from.id == q.Chunk) }, status.NotFound, "the chunk was dropped", out)
	if err := s.forget(500); err != nil {
		return err
	}
	s.durably(c, &wire.Reply{Kind: q.Kind, ID: q.ID}, out)
	return nil
}

// applyDrop detaches the dropped chunks from their volume. forget removes their pages later.
func (s *Store) applyDrop(k dropKey, lsn uint64) {
	s.drops[k] = max(s.drops[k], lsn)
	delete(s.back, k)
	v := s.vols[k.volume]
	if v == nil {
		return
	}
	s.leave(v.forget(func(c *chunk) bool { return k.chunk == 0 || c.id == k.chunk }))
	if k.chunk == 0 {
		delete(s.vols, k.volume)
		s.listed.known = false
	}
	delete(v.generations, k.chunk)
}

// generationOf returns the generation of a chunk's replica. A generation lasts from the replica's
// first block, or from when the store was opened, until it is dropped. It is never 0 and never
// reused while the store is open.
func (s *Store) generationOf(v *vol, c ids.ChunkID) uint64 {
	if v.generations == nil {
		v.generations = map[ids.ChunkID]uint64{}
	}
	if v.generations[c] == 0 {
		s.generationCounter++
		v.generations[c] = s.generationCounter
	}
	return v.generations[c]
}

// readmit reports whether a request may refer to a dropped chunk. That is allowed when the volume's
// writer brings a replica back to this store after garbage collection dropped the one that was
// moved away. The writer announces this with a FlagBackfill query, which is accepted only once the
// old replica has been fully removed. The return is logged, because the new replica may consist
// only of holes. An unannounced write is a delayed one from before the drop. Accepting it would
// create an orphaned replica that is never collected. So would a delayed announcement, which is why
// it names a log position after the drop.
func (s *Store) readmit(v *vol, q *wire.Request) (bool, error) {
	k := dropKey{q.Volume, q.Chunk}
	switch {
	case v == nil || q.Chunk == 0 || s.drops[dropKey{q.Volume, 0}] > 0:
		return false, nil
	case s.back[k]: // what is leaving can only be a dropped layer
		return true, nil
	case slices.ContainsFunc(s.leaving, func(c *chunk) bool { return c.v.id == q.Volume && c.id == q.Chunk }):
		return false, nil
	}
	for c := range v.chunks {
		if c.id == q.Chunk {
			s.back[k] = true
			return true, nil
		}
	}
	if q.Kind != wire.Digest && q.Kind != wire.List || q.Flags&wire.FlagBackfill == 0 || q.Version != 0 && uint64(q.Version) <= s.drops[k] {
		return false, nil
	}
	s.back[k] = true
	if !s.roomFor(0, reserveSystem) {
		return true, nil // the next segment head records it
	}
	_, err := s.append(&record{kind: kindDrop, flags: flagBack, volume: uint64(q.Volume), chunk: uint64(q.Chunk)}, 0)
	return true, err
}
