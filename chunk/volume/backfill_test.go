package volume

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// holds reports whether member i has a committed replica of a block.
func (w *world) holds(block uint64, i int) bool {
	c := w.chunkAt(uint32(block / (testChunk / ids.BlockSize)))
	return c != nil && slices.ContainsFunc(c.Stores, func(id []byte) bool { return bytes.Equal(id, w.stores[i].id[:]) })
}

// move simulates metadata's MoveChunks. New replicas go to the next spare store.
func (w *world) move(op *pb.MoveChunks) (*pb.Result, error) {
	if op.Epoch != w.vol.Epoch {
		return nil, status.Errorf(status.Fenced, "epoch %d is over", op.Epoch)
	}
	if op.Revision != w.vol.Revision {
		return nil, status.Errorf(status.Conflict, "revision %d is not the current one", op.Revision)
	}
	res := &pb.Result{}
	changed := false
	for _, mv := range op.Moves {
		c := w.chunkAt(mv.Index)
		if c == nil {
			changed = changed || mv.Step == pb.ChunkMove_RELEASE
			continue
		}
		changed = w.moveOne(c, mv) || changed
		if !slices.Contains(res.Chunks, c) {
			res.Chunks = append(res.Chunks, c)
		}
	}
	for i, m := range w.vol.Members {
		used := slices.ContainsFunc(w.chunks, func(c *pb.Chunk) bool {
			return slices.ContainsFunc(c.Stores, func(id []byte) bool { return bytes.Equal(id, m.Store) }) ||
				slices.ContainsFunc(c.Filling, func(f *pb.Filling) bool { return bytes.Equal(f.Store, m.Store) })
		})
		w.left[i] = w.left[i] || changed && !used
	}
	if changed {
		w.vol.Revision++
		w.moves = append(w.moves, op)
	}
	res.Volume = w.known()
	return res, nil
}

func (w *world) moveOne(c *pb.Chunk, mv *pb.ChunkMove) bool {
	at := slices.IndexFunc(c.Filling, func(f *pb.Filling) bool { return bytes.Equal(f.Store, mv.To) })
	switch {
	case mv.Wish && len(mv.To) == 0:
		return w.evict(c, mv)
	case mv.Step == pb.ChunkMove_PLAN && len(c.Filling) == 0 && len(w.spare) > 0:
		s := w.stores[w.spare[0]]
		if len(w.vol.Members) == w.spare[0] {
			w.vol.Members = append(w.vol.Members, &pb.Member{Store: s.id[:], Incarnation: uint64(s.incarnation), Host: fmt.Sprint("host-", w.spare[0]+1), InSync: true})
		}
		c.Filling = append(c.Filling, &pb.Filling{Store: s.id[:], Replaces: mv.From})
	case mv.Step == pb.ChunkMove_DONE && len(mv.To) == 0 && len(c.Stores) > int(w.copies):
		c.Stores = slices.DeleteFunc(slices.Clone(c.Stores), func(id []byte) bool { return bytes.Equal(id, mv.From) })
	case mv.Step == pb.ChunkMove_DONE && at >= 0:
		c.Stores = slices.DeleteFunc(slices.Clone(c.Stores), func(id []byte) bool { return bytes.Equal(id, c.Filling[at].Replaces) })
		c.Stores = append(c.Stores, mv.To)
		c.Filling = slices.Delete(slices.Clone(c.Filling), at, at+1)
	case mv.Step == pb.ChunkMove_ADD && at >= 0:
		c.Stores, c.Filling = append(slices.Clone(c.Stores), mv.To), nil
	case mv.Step == pb.ChunkMove_CANCEL && at >= 0:
		c.Filling = slices.Delete(slices.Clone(c.Filling), at, at+1)
	default:
		return false
	}
	return true
}

// moving returns a volume with four written blocks whose last member is being drained to a fourth
// store.
func moving(t *testing.T, seed uint64) *world {
	w := filled(t, seed, 4)
	w.stores = append(w.stores, newMemStore(3))
	w.spare = []int{3}
	w.leaving[2] = true
	w.step(&Refresh{Volume: w.known()})
	return w
}

func (w *world) moved() bool { return w.left[2] && w.e.Info().Repairing == "" && w.idle() }

// target holds back all requests of one kind to the backfill's target store.
func target(k wire.Kind) func(int, *wire.Request) bool {
	return func(i int, q *wire.Request) bool { return i == 3 && q.Kind == k }
}

// Replicas move to another store during writes, reads and flushes. Afterwards the old store is no
// longer a member, and the new one alone has all data.
func TestBackfillMovesReplicasUnderLoad(t *testing.T) {
	for seed := range uint64(100) {
		w := moving(t, seed)
		w.flaky = seed%2 == 1
		val := byte(100)
		for range 10 {
			val = w.someLoad(val)
			for range 20 {
				w.deliver()
			}
		}
		w.flaky = false
		w.until("moved", w.moved)
		w.readAll()
		w.until("read", w.idle)
		w.fall(0)
		w.fall(1)
		w.readAll()
		w.until("read from the new copy", w.idle)
	}
}

// Hazard: a rebuild races with writes. A chunk returns to a store that has dropped it, and a write
// overtakes the announcement. The store refuses the write, and the backfill restarts.
//
// Safeguard: failBackfill in accepted.
func TestBackfillRestartsAfterRefusedWrite(t *testing.T) {
	for seed := range uint64(20) {
		w := filled(t, seed, 4)
		w.stores = append(w.stores, newMemStore(3))
		w.stores[3].dropped = map[ids.ChunkID]bool{w.key(1).chunk: true}
		w.spare, w.leaving[2] = []int{3}, true
		w.keep = target(wire.Digest)
		w.step(&Refresh{Volume: w.known()})
		w.until("announced", func() bool { return len(w.kept) > 0 })
		w.write(1, 77)
		w.until("written", w.idle)
		w.settleFor(100 * time.Millisecond)
		w.release()
		w.until("moved", w.moved)
		w.fall(0)
		w.fall(1)
		w.must(1, 77)
	}
}

// Hazard: a move is cancelled, and the target drops its part of the replica. Requests that arrive
// later must not bring it back, whether they were sent before the cancellation or while its outcome
// was unknown. They do once metadata reports that the replica is wanted.
//
// Safeguards: the position in the announcement (pair), and expects.
func TestCancelledMoveLeavesNoReplica(t *testing.T) {
	w := moving(t, 1)
	s, id := w.stores[3], w.key(1).chunk
	w.keep = func(i int, q *wire.Request) bool { return i == 3 && q.Chunk != 0 }
	w.until("announced", func() bool { return len(w.kept) > 0 })
	w.write(1, 77)
	w.until("written", w.idle)
	var cancel *MetaCall
	w.hold = func(m *MetaCall) bool {
		if m.Move != nil && m.Move.Moves[0].Step == pb.ChunkMove_CANCEL {
			cancel = m
		}
		return m == cancel
	}
	w.leaving[2] = false
	w.step(&Refresh{Volume: w.known()})
	w.until("cancelled", func() bool { return cancel != nil })
	s.dropped, s.droppedAt = map[ids.ChunkID]bool{id: true}, 100
	w.release()
	for range 20 {
		w.write(1, 78)
		w.until("written", w.idle)
		w.settleFor(200 * time.Millisecond)
	}
	if !s.dropped[id] || s.hasChunk(id) {
		w.fail("the dropped replica is back")
	}
	w.hold = nil
	w.step(&MetaDone{Call: cancel, Err: status.Errorf(status.Unknown, "leadership lost")})
	w.drainStore(2)
	w.until("moved", w.moved)
}

// Hazard: a rebuild races with writes. A new replica counts only once it durably has every
// acknowledged write, so its commit is requested after its flush.
//
// Safeguards: answeredUpTo and flushBackfill.
func TestBackfillIsDurableBeforeCommit(t *testing.T) {
	for seed := range uint64(50) {
		for _, kind := range []wire.Kind{wire.Flush, wire.Write} {
			w := moving(t, seed)
			w.keep = target(wire.Install)
			w.until("copying", func() bool { return len(w.kept) > 0 })
			copies := w.kept
			f := w.e.relocations.backfills[0]
			w.kept, w.keep = nil, func(i int, q *wire.Request) bool { // lets the flush before the read-back pass
				return target(kind)(i, q) && (kind != wire.Flush || f.required)
			}
			w.write(2, 90)
			if kind == wire.Write {
				w.until("held", func() bool { return len(w.kept) > 0 })
			}
			w.pending = append(w.pending, copies...)
			w.until("held", func() bool { return len(w.kept) > 0 })
			w.settleFor(w.e.cfg.Stall / 4)
			if w.left[2] {
				w.fail("the copy counts before it has answered a %s", kind)
			}
			if kind == wire.Write {
				w.until("required", func() bool { return w.e.relocations.backfills[0].required })
				later := w.write(3, 91)
				w.settleFor(w.e.cfg.Stall / 4)
				if w.done[later] == nil {
					w.fail("a write is acknowledged that a required copy has not accepted")
				}
			}
			w.release()
			w.until("moved", w.moved)
			w.must(2, 90)
		}
	}
}

// A replica that is being built is not read, because it may lack blocks.
//
// Safeguard: sendRead skips backfill positions.
func TestBackfillIsNotReadBeforeCommit(t *testing.T) {
	for seed := range uint64(50) {
		w := moving(t, seed)
		w.keep = target(wire.Install)
		w.until("copying", func() bool { return len(w.kept) > 0 })
		w.fall(0) // the local one, preferred
		w.fall(1)
		w.must(2, 2)
		for _, q := range w.stores[3].log {
			if q.Kind == wire.Read {
				w.fail("it was read")
			}
		}
		w.fall(0)
		w.fall(1)
		w.release()
		w.until("moved", w.moved)
	}
}

// After an unknown outcome the new replica stays required, whether or not the move was committed.
//
// Safeguard: failBackfill leaves a requested backfill alone.
func TestBackfillStaysRequiredAfterUnknownOutcome(t *testing.T) {
	for seed := range uint64(50) {
		w := moving(t, seed)
		var held *MetaCall
		w.hold = func(m *MetaCall) bool {
			if held == nil && m.Move != nil && m.Move.Moves[0].Step == pb.ChunkMove_DONE {
				held = m
				return true
			}
			return false
		}
		w.until("asked", func() bool { return held != nil })
		if seed%2 == 0 {
			if _, err := w.commit(held); err != nil {
				t.Fatal(err)
			}
		}
		w.fall(3)
		op := w.write(2, 91)
		w.settleFor(w.e.cfg.Stall / 4)
		if w.done[op] == nil {
			w.fail("acknowledged without a copy that may count")
		}
		w.step(&MetaDone{Call: held, Err: status.Errorf(status.Unknown, "leadership lost")})
		w.until("written", w.idle) // with or without its exclusion
		w.fall(3)
		w.until("moved", func() bool { return w.moved() && w.allWell() })
		w.must(2, 91)
	}
}

// allWell reports whether every member is in sync.
func (w *world) allWell() bool {
	for i, m := range w.vol.Members {
		if !w.left[i] && !m.InSync {
			return false
		}
	}
	return true
}

// An attach ignores the contents of an unfinished replica, or of one that has moved away, because
// they may never have been acknowledged.
//
// Safeguard: listNewer skips uncommitted replicas.
func TestAttachIgnoresUnfinishedBackfill(t *testing.T) {
	for seed := range uint64(50) {
		w := moving(t, seed)
		w.keep = target(wire.Flush)
		w.until("copying", func() bool { return len(w.kept) > 0 })
		writes := 0
		w.keep = func(i int, q *wire.Request) bool {
			if i < 3 && q.Kind == wire.Write {
				writes++
			}
			return i < 3 || q.Kind == wire.Flush
		}
		w.write(2, 92) // reaches only the unfinished replica
		w.until("there", func() bool { return writes == 3 && w.stores[3].blocks[w.key(2)].en.Version.Counter() == 5 })
		w.life++ // kill -9
		clear(w.done)
		w.kept, w.keep = nil, nil
		w.block(2).busy = false
		w.serving()
		w.must(2, 2)
		w.until("moved", w.moved)
		w.must(2, 2)
	}
}

// A member that is out of sync for longer than the grace period is replaced. One that returns
// sooner joins instead.
func TestRebuildStartsAfterGracePeriod(t *testing.T) {
	for seed := range uint64(20) {
		w := filled(t, seed, 4)
		w.grace = 5 * time.Second
		w.stores = append(w.stores, newMemStore(3))
		w.spare = []int{3}
		w.serving()
		w.fall(2)
		w.write(1, 77)
		w.until("excluded", func() bool { return !w.vol.Members[2].InSync && w.idle() })
		if seed%2 == 0 {
			w.settleFor(4 * time.Second)
			w.fall(2)
			w.until("in sync", func() bool { return w.allWell() && w.e.Info().Repairing == "" })
			if len(w.moves) > 0 {
				w.fail("copies moved though the member was back in time")
			}
			continue
		}
		w.until("replaced", w.moved)
		w.must(1, 77)
	}
}

// A member's time out of sync accumulates across attaches, and each attach leaves it time to join.
func TestRebuildGracePeriodSpansAttaches(t *testing.T) {
	const began = int64(1000 * time.Hour)
	for _, c := range []struct{ grace, away, left time.Duration }{{0, -1, 10 * time.Minute}, {0, 0, 10 * time.Minute}, {0, 6 * time.Minute, 4 * time.Minute},
		{0, 9 * time.Hour, time.Minute}, {100 * time.Second, 9 * time.Hour, 10 * time.Second}, {2 * time.Hour, 9 * time.Hour, time.Minute}} {
		w := newWorld(t, 1)
		v := w.known()
		v.Epoch, v.AttachedClockNs, v.Members[2].InSync = 1, began, false
		if c.away >= 0 { // otherwise the time is unknown
			v.Members[2].OutClockNs = began - int64(c.away)
		}
		e, err := New(w.now, Config{Host: "host-1", Volume: v, Grace: c.grace}, &w.out)
		if err != nil {
			t.Fatal(err)
		}
		e.now += c.left - 1
		early := e.mustReplace(e.replicas[2])
		e.now++
		if early || !e.mustReplace(e.replicas[2]) || e.mustReplace(e.replicas[1]) {
			t.Errorf("a member that was out for %v is not replaced after %v more", c.away, c.left)
		}
	}
}

// A join that fails at the same place again and again must not look like a repair that advances.
func TestRepeatedJoinIsNoProgress(t *testing.T) {
	w := filled(t, 1, 4)
	w.fall(2)
	w.write(1, 77)
	w.until("excluded", func() bool { return !w.vol.Members[2].InSync && w.idle() })
	w.stores[2].tamper = func(_ *wire.Request, r *wire.Reply) {
		if jn := w.e.replicas[2].join; jn != nil && jn.phase == joinSettling {
			r.Status = status.IO
		}
	}
	w.fall(2)
	w.until("two joins have failed", func() bool { return w.e.replicas[2].joinTries >= 2 })
	steps := w.e.Info().Stats.RepairSteps
	w.until("two more have failed", func() bool { return w.e.replicas[2].joinTries >= 4 })
	if now := w.e.Info().Stats.RepairSteps; steps == 0 || now != steps {
		t.Errorf("%d steps after two joins, and %d after four", steps, now)
	}
}

// A member whose host is in maintenance is not rebuilt elsewhere, however long that takes. It is
// once the maintenance window expires.
func TestRebuildWaitsForHostMaintenance(t *testing.T) {
	w := filled(t, 1, 4)
	w.grace, w.waited = time.Second, map[int]bool{2: true}
	w.stores = append(w.stores, newMemStore(3))
	w.spare = []int{3}
	w.serving()
	w.step(&Refresh{Volume: w.known()})
	w.fall(2)
	w.write(1, 77)
	w.until("excluded", func() bool { return !w.vol.Members[2].InSync && w.idle() })
	if w.settleFor(time.Minute); len(w.moves) > 0 {
		w.fail("copies were made elsewhere: %v", w.moves)
	}
	w.waited[2] = false
	w.step(&Refresh{Volume: w.known()})
	w.until("replaced", w.moved)
	w.must(1, 77)
}

// The replica count changes while the volume is serving.
func TestReplicaCountChangesOnline(t *testing.T) {
	for seed := range uint64(20) {
		w := filled(t, seed, 4)
		w.stores = append(w.stores, newMemStore(3))
		w.spare = []int{3}
		w.copies = 4
		w.step(&Refresh{Volume: w.known()})
		w.write(3, 50)
		w.until("four copies", func() bool { return len(w.chunks[0].Stores) == 4 && w.e.Info().Repairing == "" && w.idle() })
		w.same()
		w.copies = 2
		w.step(&Refresh{Volume: w.known()})
		w.write(3, 51)
		w.until("two copies", func() bool { return len(w.chunks[0].Stores) == 2 && w.e.Info().Repairing == "" && w.idle() })
		w.must(3, 51)
	}
}

// An interrupted join continues with the remaining data, whether the member's connection or the
// gateway was restarted.
func TestJoinResumesAfterInterruption(t *testing.T) {
	for seed := range uint64(20) {
		w := newWorld(t, seed)
		w.serving()
		for b := range uint64(testHot) {
			w.write(b, byte(b+1))
			w.until("written", w.idle)
		}
		w.fall(2)
		for b := range uint64(testHot) {
			w.write(b, byte(b+100))
			w.until("written", w.idle)
		}
		w.until("excluded", func() bool { return !w.vol.Members[2].InSync })
		got := 0
		for _, b := range w.stores[2].blocks {
			got += len(b.data)
		}
		installs := 0
		w.keep = func(i int, q *wire.Request) bool {
			if i == 2 && q.Kind == wire.Install && len(q.Data) > 0 {
				installs++
				return installs > 1 // the first arrives
			}
			return false
		}
		w.fall(2)
		w.until("half way", func() bool { return installs > 0 })
		w.settleFor(100 * time.Millisecond)
		w.kept, w.keep = nil, nil
		first := installedBytes(w.stores[2])
		if seed%2 == 0 {
			w.restart(2)
		} else {
			w.serving()
		}
		w.until("in sync", w.allInSync)
		w.same()
		if sent, all := installedBytes(w.stores[2])-first, testHot*ids.BlockSize; first == 0 || sent > all-first {
			w.fail("the first join brought %d bytes and the second %d, of %d", first, sent, all)
		}
	}
}

// installedBytes returns the data that joins and backfills sent to a store.
func installedBytes(s *memStore) int {
	n := 0
	for _, q := range s.log {
		if q.Kind == wire.Install {
			for _, en := range q.Entries {
				if en.Kind == wire.EntryData {
					n += ids.BlockSize
				}
			}
		}
	}
	return n
}

// A read reaches a replica that has moved away, was dropped, and was partly recreated by a late
// write. Its missing blocks must not be read as holes.
func TestReadSkipsMovedReplica(t *testing.T) {
	for seed := range uint64(20) {
		w := filled(t, seed, 4)
		w.write(testChunk/ids.BlockSize, 9) // another chunk keeps the member
		w.until("written", w.idle)
		w.stores = append(w.stores, newMemStore(3))
		w.spare = []int{3}
		w.keep = func(i int, q *wire.Request) bool {
			return i == 0 && (q.Kind == wire.Read && q.Flags&wire.FlagRaw == 0 || q.Kind == wire.Write && q.Chunk != w.key(1).chunk)
		}
		read, states := w.read(1), w.describe(2)
		w.leaving[0] = true
		w.step(&Refresh{Volume: w.known()})
		w.until("moved", func() bool { return !w.holds(1, 0) && !w.e.chunks.at(0).heldBy(w.e.replicas[0]) })
		for k := range w.stores[0].blocks {
			if k.chunk == w.key(1).chunk {
				delete(w.stores[0].blocks, k)
			}
		}
		w.release()
		w.until("read", func() bool { return w.done[read] == nil && w.done[states] == nil })
	}
}

// Hazard: a replica is dropped before the engine learns that it has moved, and a late write
// recreates a part of it. Its missing blocks must not be read as holes.
//
// Safeguard: retainedBy, for reads and for the sources of joins.
func TestReadSkipsReplicaWithPendingMove(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.stores = append(w.stores, newMemStore(3))
		w.spare, w.leaving[0] = []int{3}, true
		var held *MetaCall
		w.hold = func(m *MetaCall) bool {
			if held != nil || m.Move == nil || m.Move.Moves[0].Step != pb.ChunkMove_DONE {
				return held != nil
			}
			held = m
			return true
		}
		w.step(&Refresh{Volume: w.known()})
		w.until("asked for", func() bool { return held != nil })
		w.keep = func(i int, q *wire.Request) bool { return i == 0 && q.Kind == wire.Read }
		var got []status.Kind
		early := w.peek(2, &got)
		res, err := w.commit(held)
		if err != nil || !w.holds(2, 3) || w.holds(2, 0) {
			w.fail("not moved: %v", err)
		}
		clear(w.stores[0].blocks)
		w.release()
		w.until("read", w.idle)
		if early.Data[0] != 2 || got[0] != status.OK {
			w.fail("a dropped copy was read: %d, %v", early.Data[0], got)
		}
		w.hold = nil
		w.step(&MetaDone{Call: held, Result: res})
		w.must(2, 2)
	}
}

// A hint that is blocked by another metadata call for longer than the planning interval is still
// requested afterwards.
func TestPlacementHintSurvivesBusyMetadata(t *testing.T) {
	w := filled(t, 1, 4)
	w.stores = append(w.stores, newMemStore(3))
	w.spare = []int{3}
	var held *MetaCall
	w.hold = func(m *MetaCall) bool {
		if m.Allocate == nil {
			return false
		}
		held = m
		return true
	}
	w.write(testChunk/ids.BlockSize, 7) // an unallocated chunk
	w.until("allocating", func() bool { return held != nil })
	c := w.chunks[0]
	w.step(&Hints{Moves: []*pb.ChunkWish{{Index: c.Index, From: c.Stores[2], To: w.stores[3].id[:]}}})
	w.settleFor(3 * planEvery)
	w.hold = nil
	w.toEngine(func() { w.meta(held) })
	w.until("moved", func() bool {
		return slices.ContainsFunc(w.chunkAt(c.Index).Stores, func(id []byte) bool { return bytes.Equal(id, w.stores[3].id[:]) })
	})
}

// Writes do not wait for a replica that is still being copied, so a lost connection can take an
// acknowledged write with it. The copy must then start again.
//
// Safeguard: failBackfills.
func TestBackfillRestartsAfterLostConnection(t *testing.T) {
	for seed := range uint64(50) {
		w := moving(t, seed)
		// The copy waits for its source, so none of its own requests fails with the connection.
		w.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Read }
		w.until("copying", func() bool { return len(w.kept) > 0 })
		w.step(&Down{3, w.stores[3].gen, "reset"})
		w.plainWrite(5, 90)
		w.until("written", w.idle)
		w.connect(3)
		w.until("reconnected", w.e.replicas[3].readable)
		w.release()
		w.until("moved", w.moved)
		if b := w.stores[3].blocks[w.key(5)]; len(b.data) == 0 || w.value(b) != 90 {
			w.fail("the new replica lacks a write from the time when it was disconnected")
		}
	}
}
