package volume

import (
	"bytes"
	"maps"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file tests the classic hazards of replication that concern the engine. Each test names the
// safeguard that it covers, and fails without it.

// only lets writes and zeroings reach just one member.
func only(member int) func(int, *wire.Request) bool {
	return func(i int, q *wire.Request) bool {
		return i != member && (q.Kind == wire.Write || q.Kind == wire.Zero)
	}
}

// leftBehind returns a volume whose crashed gateway left one write, to block 2, on one member.
func leftBehind(t *testing.T, seed uint64, member int, val byte) *world {
	w := filled(t, seed, 4)
	w.keep = only(member)
	w.write(2, val)
	w.until("at one member", func() bool {
		return len(w.kept) == 2 && w.stores[member].blocks[w.key(2)].en.Version.Counter() == 5
	})
	w.life++ // kill -9
	clear(w.done)
	w.block(2).busy = false
	w.kept, w.keep = nil, nil
	return w
}

// must reads a block and requires a value.
func (w *world) must(block uint64, val byte) {
	w.t.Helper()
	op := &Op{Kind: OpRead, Off: block * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
	w.do(op, w.ok("read"))
	w.until("read", w.idle)
	if !bytes.Equal(op.Data, bytes.Repeat([]byte{val}, ids.BlockSize)) {
		w.fail("block %d reads %d, want %d", block, op.Data[0], val)
	}
}

// Hazard: reads flip-flop after a writer crashes. A write that only one member has must be seen by
// all later reads, whichever member serves them.
//
// Safeguard: listed copies missing blocks before the attach serves.
func TestAttachPreventsFlipFlopAfterWriterCrash(t *testing.T) {
	for seed := range uint64(50) {
		w := leftBehind(t, seed, 0, 99)
		w.serving()
		w.must(2, 99)
		w.fall(0)
		w.must(2, 99)
	}
}

// Hazard: a block that only one replica of a crashed writer had is resurrected later.
//
// Safeguards: stepAttach excludes unreachable members before the first read; a join gives the
// joiner the survivor's state below J (difference).
func TestJoinDoesNotResurrectLostWrite(t *testing.T) {
	for seed := range uint64(50) {
		w := leftBehind(t, seed, 0, 99)
		w.stores[0].up = false
		w.serving()
		w.must(2, 2)
		w.fall(0)
		w.until("in sync", w.allInSync)
		w.must(2, 2)
		w.same()
	}
}

// Hazard: a joiner has newer, unacknowledged blocks where the survivors have none at all.
//
// Safeguard: difference turns blocks that the survivor lacks into holes.
func TestJoinTurnsUnacknowledgedBlockIntoHole(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.keep = only(0)
		w.write(9, 99)
		w.until("at one member", func() bool { return len(w.kept) == 2 && w.stores[0].blocks[w.key(9)].en.Version != 0 })
		w.kept, w.keep = nil, nil
		w.stores[0].up = false
		w.serving()
		w.fall(0)
		w.until("in sync", w.allInSync)
		w.must(9, 0)
		w.same()
	}
}

// Hazard: a dropped tombstone. A zeroing that one member has must not be undone by the others'
// older data.
//
// Safeguard: reconciliation handles tombstones (better compares versions regardless of kind, and
// runs installs entries without data).
func TestAttachReconcilesTombstone(t *testing.T) {
	for seed := range uint64(50) {
		w := leftBehind(t, seed, 0, 0)
		w.serving()
		w.must(2, 0)
		w.fall(0)
		w.must(2, 0)
	}
}

// Hazard: a fenced writer keeps serving reads. No read completes without a lease or a confirmation.
// Reads resume with a new lease, and fail after the fence.
//
// Safeguard: partDone holds reads while the lease is expired, and end fails them.
func TestLeaseRequiredForReads(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.lease = 200e6
		w.serving()
		w.must(2, 2)
		w.keep = func(i int, q *wire.Request) bool { return q.Kind == wire.Stat }
		w.settleFor(w.lease)
		var got []status.Kind
		read := func() {
			w.do(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, func(k status.Kind) { got = append(got, k) })
		}
		read()
		w.settleFor(w.lease)
		if len(got) != 0 {
			w.fail("a read was answered %v after the lease", got)
		}
		w.step(&Lease{Until: w.now + w.lease})
		if len(got) != 1 || got[0] != status.OK {
			w.fail("the read was answered %v under a new lease", got)
		}
		w.settleFor(w.lease)
		read()
		w.settleFor(w.lease)
		w.step(&Fence{Why: "another writer", Fenced: true})
		if len(got) != 2 || got[1] != status.Fenced {
			w.fail("the read was answered %v after the fence", got)
		}
	}
}

// The same for operations that involve no store: a flush with nothing to flush, and a trim or
// zeroing of unallocated space. A newer writer may already be serving.
//
// Safeguard: doneLeased. Seed 5130736 of chaos/sim found this with a flush.
func TestLeaseRequiredForOperationsWithoutStore(t *testing.T) {
	ops := map[string]Op{"flush": {Kind: OpFlush}, "trim": {Kind: OpTrim, Off: 2 * testChunk, Len: testChunk}, "zero": {Kind: OpZero, Off: 2 * testChunk, Len: testChunk},
		"zero, durably": {Kind: OpZero, FUA: true, Off: 2 * testChunk, Len: testChunk}}
	for name, op := range ops {
		for seed := range uint64(10) {
			w := filled(t, seed, 4)
			w.lease = 200e6
			w.serving()
			w.must(2, 2)
			w.until("durable", func() bool { return !w.e.dirty() && !w.e.flush.running })
			w.keep = func(i int, q *wire.Request) bool { return q.Kind == wire.Stat }
			w.settleFor(w.lease)
			var got []status.Kind
			do := func() {
				o := op
				w.do(&o, func(k status.Kind) { got = append(got, k) })
			}
			do()
			w.settleFor(w.lease)
			if len(got) != 0 {
				w.fail("%s: answered %v after the lease", name, got)
			}
			w.step(&Lease{Until: w.now + w.lease})
			if len(got) != 1 || got[0] != status.OK {
				w.fail("%s: answered %v under a new lease", name, got)
			}
			w.settleFor(w.lease)
			do()
			w.settleFor(w.lease)
			w.step(&Fence{Why: "another writer", Fenced: true})
			if len(got) != 2 || got[1] != status.Fenced {
				w.fail("%s: answered %v after the fence", name, got)
			}
		}
	}
}

// Hazard: acknowledging before an exclusion is committed. When a member is lost, the write
// completes only after metadata has excluded that member.
//
// Safeguard: excluded, not exclude, removes the member from job.need.
func TestExclusionCommitsBeforeAcknowledgement(t *testing.T) {
	for seed := range uint64(50) {
		w := newWorld(t, seed)
		w.attach()
		w.write(1, 1)
		w.until("the first write", w.idle)
		w.until("all in sync", w.allInSync)
		w.keep = func(i int, q *wire.Request) bool { return i == 2 && q.Kind == wire.Write }
		w.do(&Op{Kind: OpWrite, Off: ids.BlockSize, Len: ids.BlockSize, Data: ones(ids.BlockSize)}, func(k status.Kind) {
			if k != status.OK || w.vol.Members[2].InSync {
				w.fail("answered %v while the missing member counts as in-sync: %v", k, w.vol.Members[2].InSync)
			}
		})
		w.until("sent", func() bool { return len(w.kept) > 0 })
		w.fall(2)
		w.until("the second write", w.idle)
	}
}

// joining returns a volume whose first member, the local one, is joining, with its Install requests
// held back.
func joining(t *testing.T, seed uint64) *world {
	w := filled(t, seed, 4)
	w.fall(0)
	w.write(2, 50)
	w.until("excluded", func() bool { return !w.vol.Members[0].InSync && w.idle() })
	w.keep = func(i int, q *wire.Request) bool { return i == 0 && q.Kind == wire.Install }
	w.fall(0)
	w.until("joining", func() bool { return len(w.kept) > 0 })
	return w
}

// Hazard: counting a joining replica too early. It serves no reads, and its acceptance acknowledges
// nothing.
//
// Safeguards: readable and job.need require in-sync members.
func TestJoiningReplicaDoesNotCount(t *testing.T) {
	for seed := range uint64(50) {
		w := joining(t, seed)
		w.must(2, 50)
		w.keep = func(i int, q *wire.Request) bool { return i != 0 || q.Kind == wire.Install }
		op := w.write(3, 60)
		w.until("accepted by the joiner", func() bool { return w.stores[0].blocks[w.key(3)].en.Version.Counter() == 6 })
		for range 20 {
			w.deliver()
		}
		if w.done[op] == nil {
			w.fail("a write was acknowledged that only the joiner has")
		}
		w.release()
		w.until("in sync and idle", func() bool { return w.allInSync() && w.idle() })
		w.same()
	}
}

// Hazard: a rebuild races with writes. Copied data that arrives late must not undo writes made
// since the join began.
//
// Safeguard: the limit of a transfer's Install is J.
func TestJoinDoesNotUndoNewerWrite(t *testing.T) {
	for seed := range uint64(50) {
		w := joining(t, seed)
		w.write(2, 70)
		w.until("written", func() bool { return w.idle() && w.stores[0].blocks[w.key(2)].en.Version.Counter() == 6 })
		w.release()
		w.until("in sync", w.allInSync)
		w.must(2, 70)
		w.same()
	}
}

// Hazard: a lost or restored disk within one epoch. A store that returns with a new incarnation is
// not the one that was in sync.
//
// Safeguard: the incarnation check in seal.
func TestSealExcludesNewIncarnation(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		s := w.stores[0]
		s.incarnation, s.blocks, s.durable = 2, map[blockKey]memBlock{}, map[blockKey]memBlock{}
		w.restart(0)
		w.must(2, 2)
		w.until("in sync", w.allInSync)
		w.must(2, 2)
		w.same()
	}
}

// Hazard: an in-sync member loses power with writes above the durable version. The writes that it
// accepted and lost must not be read from it.
//
// Safeguard: the FlagIntact check in seal, while serving.
func TestPowerLossMemberIsNotRead(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.e.cfg.Flush = 1 << 60
		w.write(2, 50)
		w.until("written", w.idle)
		if w.e.dirty() { // a FUA write would have made it durable
			w.stores[0].loseVolatile(func() bool { return false })
			w.restart(0)
		}
		w.must(2, 50)
		w.until("in sync", w.allInSync)
		w.same()
	}
}

// Hazard: the same at attach. Two members lost power, and the third is offline. The attach waits
// for it instead of promoting a stale replica (P5).
//
// Safeguard: insufficient requires an intact member, or all members.
func TestAttachWaitsForIntactMember(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.e.cfg.Flush = 1 << 60
		w.write(2, 50)
		w.until("written", w.idle)
		w.life++
		for i, s := range w.stores {
			s.up = i != 1
			if i != 1 {
				s.loseVolatile(func() bool { return false })
			}
		}
		w.attach()
		w.settleFor(4 * w.e.cfg.SealWait)
		if w.e.State() != Attaching || w.e.Info().Why == "" {
			w.fail("it serves without the member that holds everything")
		}
		w.fall(1)
		w.until("serving", func() bool { return w.e.State() == Serving })
		w.must(2, 50)
	}
}

// Hazard: reading a write in flight. A read that has seen the write does not complete before the
// write is acknowledged.
//
// Safeguard: answerRead waits for jobs issued before the data arrived.
func TestReadWaitsForWriteInFlight(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.keep = only(0)
		write := w.do(&Op{Kind: OpWrite, Off: 2 * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}, w.ok("write"))
		w.until("at one member", func() bool { return len(w.kept) == 2 && w.stores[0].blocks[w.key(2)].en.Version.Counter() == 5 })
		w.do(&Op{Kind: OpRead, Off: 2 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, func(status.Kind) {
			if w.done[write] != nil {
				w.fail("a read was answered before the write it may have seen")
			}
		})
		for range 60 {
			w.deliver()
		}
		w.release()
		w.until("answered", w.idle)
	}
}

// Hazard: read-modify-write races below 4 KiB. Concurrent writes to different parts of one block
// must all survive.
//
// Safeguard: start makes a merge wait for overlapping jobs.
func TestConcurrentPartialWritesAllSurvive(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		for i := range 8 {
			op := &Op{Kind: OpWrite, Off: 2*ids.BlockSize + uint64(i)*512, Len: 512, Data: bytes.Repeat([]byte{byte(10 + i)}, 512)}
			w.do(op, w.ok("write"))
		}
		w.until("written", w.idle)
		op := &Op{Kind: OpRead, Off: 2 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
		w.do(op, w.ok("read"))
		w.until("read", w.idle)
		for i := range 8 {
			if op.Data[i*512] != byte(10+i) {
				w.fail("part %d reads %d", i, op.Data[i*512])
			}
		}
	}
}

// Hazard: retrying a failed flush. A member whose flush failed is not asked again over a new
// connection, even if too few would remain to exclude it at once. The client's flush waits until
// another member has joined, and completes without it.
//
// Safeguard: replica.doubt, which a failed flush sets.
func TestFailedFlushIsNotRetried(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.fall(2)
		w.until("excluded", func() bool { return !w.vol.Members[2].InSync })
		w.e.cfg.Flush = 1 << 60
		w.do(&Op{Kind: OpWrite, Len: ids.BlockSize, Data: ones(ids.BlockSize)}, w.ok("write"))
		w.until("written", func() bool { return w.idle() && !w.e.flush.running })
		failed := false
		w.stores[1].tamper = func(q *wire.Request, r *wire.Reply) {
			if q.Kind == wire.Flush && !failed {
				failed = true
				r.Status = status.IO
			}
		}
		op := w.do(&Op{Kind: OpFlush}, w.ok("flush"))
		w.settleFor(6 * bounceEvery)
		if !failed || w.done[op] == nil {
			w.fail("the flush was answered though a member that is in sync failed it")
		}
		w.fall(2)
		w.until("flushed", w.idle)
		if w.vol.Members[1].InSync && w.e.Info().Stats.Excluded < 2 {
			w.fail("the member whose flush failed was never excluded")
		}
		w.until("in sync", w.allInSync)
	}
}

// Hazard: an unknown outcome when the Raft leader fails. A member whose addition may have happened
// stays required until the outcome is known, even though it has failed again.
//
// Safeguard: abortJoin keeps a joiner whose addition was requested.
func TestJoinerStaysRequiredAfterUnknownOutcome(t *testing.T) {
	for seed := range uint64(50) {
		w := joining(t, seed)
		w.hold = func(m *MetaCall) bool { return m.Change != nil }
		w.release()
		w.until("asked for", func() bool { return w.e.member.adding != nil })
		call := w.e.member.call
		w.fall(0)
		if r := w.change(call.Change.Changes[0]); r.Status != 0 { // the addition is committed …
			w.fail("not added: %v", r)
		}
		w.step(&MetaDone{Call: call, Err: status.Errorf(status.Unknown, "leadership lost")}) // … but the engine does not learn that
		op := w.write(2, 90)
		w.settleFor(4 * metaRetry)
		if w.done[op] == nil {
			w.fail("a write was acknowledged that a member lacks which metadata counts as in-sync")
		}
		w.hold = nil
		w.meta(w.e.member.call)
		w.until("written", w.idle)
		w.fall(0)
		w.until("in sync", w.allInSync)
		w.same()
	}
}

// Hazard: metadata marks a member in sync without the engine's knowledge. It must be excluded
// before anything more is acknowledged.
//
// Safeguard: adoptMembers.
func TestExclusionOfMemberAddedFromOutside(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.fall(0)
		w.write(2, 50)
		w.until("excluded", func() bool { return !w.vol.Members[0].InSync && w.idle() })
		w.until("quiet", func() bool { return !w.e.metaBusy() })
		w.change(&pb.MemberChange{Epoch: w.vol.Epoch, Revision: w.vol.Revision, Add: w.stores[0].id[:], AddIncarnation: 1})
		w.step(&Refresh{Volume: w.known()})
		w.write(2, 60) // checks that in-sync members have it
		w.until("written", w.idle)
		w.fall(0)
		w.until("in sync", w.allInSync)
		w.same()
	}
}

// Hazard: double attach. Once the second gateway serves, no operation of the first succeeds, and
// its writes change nothing.
//
// Safeguard: replies ends the engine when a store returns Fenced.
func TestAttachFencesPreviousWriter(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		first := w.e
		var lateReqs []Send
		w.serving()
		var out Out
		op := &Op{Kind: OpWrite, Off: 2 * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}
		first.Step(w.now, &Submit{[]*Op{op}}, &out)
		out.Prepare()
		lateReqs = append(lateReqs, out.Sends...)
		if len(lateReqs) != testStores {
			w.fail("the first gateway sent %d requests", len(lateReqs))
		}
		out = Out{}
		for _, s := range lateReqs {
			rep := w.stores[s.Replica].do(s.Req)
			first.Step(w.now, &Replies{Replica: s.Replica, Gen: s.Gen, Replies: []*wire.Reply{rep}}, &out)
		}
		if len(out.Done) != 1 || out.Done[0].Status != status.Fenced || first.State() != Ended {
			w.fail("the first gateway is %v and answered %v", first.State(), out.Done)
		}
		w.must(2, 2)
	}
}

// Hazard: one member logs a durable version before all are durable. The attach is interrupted
// between two members' settles, and the unsettled one loses power. The next attach must still see
// what it lacks.
//
// Safeguard: flushAttach flushes all members before it settles any.
func TestAttachFlushesAllBeforeSettling(t *testing.T) {
	for seed := range uint64(50) {
		w := leftBehind(t, seed, 0, 99)
		w.keep = func(i int, q *wire.Request) bool { return i == 2 && (q.Kind == wire.Flush || q.Kind == wire.Settle) }
		w.attach()
		w.until("flushing", func() bool { return w.e.attach != nil && w.e.attach.phase >= attachFlush && len(w.kept) > 0 })
		for range 60 {
			w.deliver()
		}
		w.life++ // the gateway dies here
		w.kept, w.keep = nil, nil
		w.stores[2].loseVolatile(func() bool { return false })
		w.serving()
		w.same()
	}
}

// Hazard: counting a joiner before it is durable. When metadata marks it in sync, everything
// flushed must be durable on it.
//
// Safeguards: settleJoin precedes the addition, and answeredUpTo precedes that.
func TestJoinerIsDurableBeforeCommit(t *testing.T) {
	for seed := range uint64(50) {
		w := joining(t, seed)
		w.keep = func(i int, q *wire.Request) bool { return i == 0 && (q.Kind == wire.Install || q.Kind == wire.Write) }
		w.write(3, 60)
		w.flush()
		w.until("flushed", func() bool { return w.idle() && len(w.kept) > 1 })
		w.pending, w.kept = append(w.pending, w.kept[0]), w.kept[1:] // the copy
		w.keep = func(i int, q *wire.Request) bool { return i == 0 && q.Kind == wire.Write }
		w.settleFor(w.e.cfg.Stall / 2)
		if w.vol.Members[0].InSync {
			w.fail("it was added with a write outstanding")
		}
		w.release()
		w.until("added", func() bool { return w.vol.Members[0].InSync })
		for b, v := range map[uint64]byte{0: 4, 1: 3, 2: 50, 3: 60} {
			if d := w.stores[0].durable[w.key(b)].data; len(d) == 0 || d[0] != v {
				w.fail("block %d is not durable on the new member", b)
			}
		}
	}
}

// Hazard: a member is rolled back to a recent state unnoticed. Its own durable version shows from
// where on it may lack writes, and an attach supplies them.
//
// Safeguard: beginReconcile lists from the lowest durable version.
func TestAttachRepairsRolledBackMember(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.flush()
		w.until("flushed", w.idle)
		w.detached()
		w.serving()
		old := w.stores[0]
		blocks, durable := maps.Clone(old.blocks), old.durableVersion
		for b := range uint64(3) {
			w.write(b, 77)
		}
		w.until("written", w.idle)
		w.flush()
		w.until("flushed", w.idle)
		w.detached()
		old.blocks, old.durable, old.durableVersion = blocks, maps.Clone(blocks), durable
		w.serving()
		w.same()
		for b := range uint64(3) {
			w.must(b, 77)
		}
	}
}

// Hazard: while a volume is serving, a member disconnects and returns in a state from before this
// epoch, with the same incarnation.
//
// Safeguard: seal compares its durable version with the one at which it was settled.
func TestSealExcludesRolledBackMember(t *testing.T) {
	for seed := range uint64(20) {
		w := filled(t, seed, 4)
		old := w.stores[0]
		blocks, durable := maps.Clone(old.blocks), old.durableVersion
		w.detached()
		w.serving()
		for b := range uint64(3) {
			w.write(b, 77)
		}
		w.until("written", w.idle)
		old.blocks, old.durable, old.durableVersion = blocks, maps.Clone(blocks), durable
		w.restart(0)
		for b := range uint64(3) {
			w.must(b, 77)
		}
		w.until("in sync", w.allInSync)
		w.same()
		if w.e.Info().Stats.Excluded == 0 {
			t.Fatal("it was never left out")
		}
	}
}
