package store

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// syncWait waits until everything up to lsn survives a power loss. Exactly one
// of rep and then is set.
type syncWait struct {
	lsn  uint64
	c    *caller
	rep  *wire.Reply
	then func(*outbox) // called under the lock
}

// flush answers when all that was staged before is durable: the durable version is put
// into the log by the next batch, because a lower durable version is only more work.
func (s *Store) flush(c *caller, q *wire.Request, out *outbox) error {
	v := s.vol(q.Volume)
	if q.Durable > v.durable {
		if v.durable == v.logged {
			s.unlogged = append(s.unlogged, v)
		}
		v.durable = q.Durable
	}
	s.habit.flushed()
	s.durably(c, &wire.Reply{Kind: q.Kind, ID: q.ID}, out)
	return nil
}

// habit tells whether each write is followed by a flush, as a database's log is. Then the
// sync begins right behind the write, while the answer and the flush are on their way.
type habit struct {
	unflushed bool // a group was written since the last flush
	streak    int  // groups in a row that a flush has followed: ≤ habitAfter
}

const habitAfter = 4

func (h *habit) wrote() {
	if h.unflushed {
		h.streak = 0
	}
	h.unflushed = true
}

func (h *habit) flushed() {
	if h.unflushed {
		h.streak, h.unflushed = min(h.streak+1, habitAfter), false
	}
}

func (h *habit) expectsFlush() bool { return h.unflushed && h.streak == habitAfter }

// durably answers rep when all that was staged before is durable, and tells the position.
func (s *Store) durably(c *caller, rep *wire.Reply, out *outbox) {
	if s.run.going() {
		rep.Count64 = s.reach(s.lsn)
	}
	if s.durable >= s.lsn {
		out.reply(c, rep)
		return
	}
	s.syncs = append(s.syncs, syncWait{lsn: s.lsn, c: c, rep: rep})
}

// SyncSoon begins to make all durable that was staged, for a flush that is likely to come.
func (s *Store) SyncSoon() {
	var out outbox
	s.mu.Lock()
	if s.failed == nil && !s.closed && s.durable < s.lsn && len(s.syncs) == 0 {
		s.syncs = append(s.syncs, syncWait{lsn: s.lsn, then: func(*outbox) {}})
		s.pump(&out)
	}
	s.unlock(&out)
}

// awaitStaged lets go of the lock and waits until all that is staged is durable, and then
// was called.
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

// syncEvery is how much is written at most before the store syncs by itself: a
// sync of gigabytes would hold up whoever asks for one, compaction too, and the
// next opening after a kill.
const syncEvery = 64 << 20

// startSync starts a sync if somebody waits for what is written by now. One
// runs at a time: the next covers all who come meanwhile, of all volumes.
func (s *Store) startSync(out *outbox) {
	wanted := len(s.syncs) > 0 && s.syncs[0].lsn <= s.written || s.habit.expectsFlush() && s.durable < s.written
	if s.syncing || !wanted && s.logged-s.syncedFrom < syncEvery {
		return
	}
	s.syncedFrom = s.logged
	s.flushes++
	s.syncing = true
	target := s.written
	out.ops = append(out.ops, &disk.Op{Kind: disk.Sync, Done: func(err error) { s.synced(target, err) }})
}

// synced ends the sync that covers everything up to target.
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
		must(s.durable <= target && target <= s.written, "a sync is to cover what it cannot")
		s.durable = target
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

// seal raises the volume's epoch (Seal), or says that its members are equal
// (Settle): a record, durable before the answer.
func (s *Store) seal(c *caller, q *wire.Request, out *outbox) error {
	v := s.vol(q.Volume)
	changed := q.Epoch > v.epoch
	if q.Kind == wire.Seal {
		if !changed && q.Count < v.sealed { // it was late on its way
			out.fail(c, q.Kind, q.ID, errSuperseded(q))
			return nil
		}
		v.sealed = q.Count
	}
	must(q.Epoch >= v.epoch, "a volume's epoch is to fall")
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
		s.abortMerges(func(m *merge) bool { return m.v == v }, status.Unavailable, "the volume was sealed anew", out)
		rep.Version, rep.Durable, rep.Incarnation = v.high, v.durable, s.incarnation
		if s.run.going() {
			rep.SetRuns(wire.Runs{Current: s.run.Last, Previous: s.previous.Last, PreviousEnd: s.previous.End})
		}
		if rep.Flags = wire.FlagTags; v.intact {
			rep.Flags |= wire.FlagIntact
		}
	}
	s.durably(c, rep, out)
	return nil
}

// takes notes the writer of a seal; false: the epoch has another one.
func (v *vol) takes(q *wire.Request) bool {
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

// drop forgets a chunk or a volume, durably. The record kills what the log
// holds of it below its own LSN.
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

// applyDrop takes what is dropped out of the volume; forget does the rest.
func (s *Store) applyDrop(k dropKey, lsn uint64) {
	s.drops[k] = max(s.drops[k], lsn)
	delete(s.back, k)
	v := s.vols[k.volume]
	if v == nil {
		return
	}
	s.leaving = append(s.leaving, v.forget(func(c *chunk) bool { return k.chunk == 0 || c.id == k.chunk })...)
	if k.chunk == 0 {
		delete(s.vols, k.volume)
	}
	delete(v.generations, k.chunk)
}

// generationOf numbers the generations of a chunk's copy. One lasts: from its first block, or
// the store's opening, to its drop. Never 0, and never the same again while the store is
// open.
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

// returns reports whether a request may name a chunk that was dropped: its
// volume's writer brings a copy of it back to this store, which garbage collection had
// dropped when it was moved away. It begins by asking what is there (FlagBackfill),
// not before all of the old one is forgotten. The log keeps that it is back: the copy
// may be one of nothing but holes. A write that nobody has announced so is a late one
// of before the drop: its copy is nobody's, and would stay for ever.
func (s *Store) returns(v *vol, q *wire.Request) (bool, error) {
	k := dropKey{q.Volume, q.Chunk}
	if v == nil || q.Chunk == 0 || s.drops[dropKey{q.Volume, 0}] > 0 ||
		slices.ContainsFunc(s.leaving, func(c *chunk) bool { return c.v.id == q.Volume && c.id == q.Chunk }) {
		return false, nil
	}
	if s.back[k] {
		return true, nil
	}
	for c := range v.chunks {
		if c.id == q.Chunk {
			s.back[k] = true
			return true, nil
		}
	}
	if q.Kind != wire.Digest && q.Kind != wire.List || q.Flags&wire.FlagBackfill == 0 {
		return false, nil
	}
	s.back[k] = true
	if !s.roomFor(0, reserveSystem) {
		return true, nil // the next head says it
	}
	_, err := s.append(&record{kind: kindDrop, flags: flagBack, volume: uint64(q.Volume), chunk: uint64(q.Chunk)}, 0)
	return true, err
}
