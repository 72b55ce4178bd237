package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Heartbeats, queries and commands travel separately, so metadata's updates arrive in any order.

// withhold runs the world until the engine makes a matching call, which metadata does not receive.
func (w *world) withhold(match func(*MetaCall) bool, cause func()) (call *MetaCall) {
	w.hold = func(m *MetaCall) bool {
		if !match(m) {
			return false
		}
		call = m
		return true
	}
	cause()
	w.until("the call", func() bool { return call != nil })
	w.hold = nil
	return call
}

// allocating writes to the second chunk, and returns the unanswered command that allocates it.
func (w *world) allocating() *MetaCall {
	return w.withhold(func(m *MetaCall) bool { return m.Allocate != nil }, func() { w.write(testChunk/ids.BlockSize, 1) })
}

// While a command is in flight the engine's revision stays, but the size follows the updates.
func TestOutdatedUpdateDoesNotUndoShrink(t *testing.T) {
	w := filled(t, 1, 4)
	w.allocating()
	before := w.known()
	w.vol.SizeBytes, w.vol.ShrunkFrom, w.vol.Revision = 2*testChunk, testSize, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	w.step(&Refresh{Volume: before})
	if got := w.ends(&Op{Kind: OpWrite, Off: testSize - ids.BlockSize, Len: ids.BlockSize}); got != status.Invalid || w.e.Size() != 2*testChunk {
		w.fail("a write beyond the new end was answered %v, and the size is %d", got, w.e.Size())
	}
}

// Growth does not raise the revision.
func TestOutdatedUpdateDoesNotUndoGrowth(t *testing.T) {
	w := filled(t, 1, 4)
	before := w.known()
	w.vol.SizeBytes = 2 * testSize
	w.step(&Refresh{Volume: w.known()})
	if w.step(&Refresh{Volume: before}); w.e.Size() != 2*testSize {
		w.fail("the size is %d", w.e.Size())
	}
}

func TestOutdatedUpdateDoesNotHideCut(t *testing.T) {
	w := filled(t, 1, 4)
	w.allocating()
	before := w.known()
	w.vol.Cuts, w.vol.Revision = 1, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	if w.step(&Refresh{Volume: before}); w.e.cutsHeard == w.e.Cuts() {
		w.fail("the engine takes its chunk map to be current")
	}
}

// A clone without an origin counts as flattened, and its unwritten blocks read as zeros.
func TestUpdateOfOlderEpochOrRevisionIsIgnored(t *testing.T) {
	for name, age := range map[string]func(*pb.Volume){
		"epoch":    func(v *pb.Volume) { v.Epoch-- },
		"revision": func(v *pb.Volume) { v.Revision-- },
	} {
		t.Run(name, func(t *testing.T) {
			_, w, want := cloned(t, 1)
			old := w.known()
			age(old)
			old.Origin = nil
			w.step(&Refresh{Volume: old})
			w.reads(0, testSize, want)
		})
	}
}

func TestOutdatedUpdateDoesNotRemoveNewLayer(t *testing.T) {
	w := filled(t, 1, 4)
	cutOf(w, "first")
	before := w.known()
	prepared := w.prepare()
	w.step(&Refresh{Volume: prepared})
	if w.step(&Refresh{Volume: before}); !w.e.layers.has(ids.LayerID(prepared.Top)) {
		w.fail("layer %d is forgotten", prepared.Top)
	}
}

func TestUpdateThatOvertakesAnExclusionIsAppliedAfterIt(t *testing.T) {
	w := filled(t, 1, 4)
	call := w.withhold(func(m *MetaCall) bool { return m.Change != nil }, func() { w.fall(2) })
	res, err := w.commit(call)
	w.vol.Revision++
	w.step(&Refresh{Volume: w.known()})
	if w.step(&MetaDone{Call: call, Result: res, Err: err}); w.e.revision != w.vol.Revision {
		w.fail("the engine is at revision %d", w.e.revision)
	}
}

func TestUpdateThatOvertakesAnAllocationIsAppliedAfterIt(t *testing.T) {
	w := filled(t, 1, 4)
	call := w.allocating()
	res, err := w.commit(call)
	w.vol.Members[2].InSync, w.vol.Revision = false, w.vol.Revision+1
	if w.step(&Refresh{Volume: w.known()}); !w.e.replicas[2].inSync {
		w.fail("the membership has changed under the allocation")
	}
	if w.step(&MetaDone{Call: call, Result: res, Err: err}); w.e.revision != w.vol.Revision || w.e.replicas[2].inSync {
		w.fail("the reply's older membership was adopted, at revision %d", w.e.revision)
	}
}

// The revision of another epoch would let this engine's commands pass for current.
func TestMembershipOfAnotherEpochIsNotAdopted(t *testing.T) {
	w := filled(t, 1, 4)
	call := w.allocating()
	res, err := w.commit(call)
	res.Volume.Epoch, res.Volume.Revision, res.Volume.Members[2].InSync = w.vol.Epoch+1, w.vol.Revision+1, false
	if w.step(&MetaDone{Call: call, Result: res, Err: err}); !w.e.replicas[2].inSync {
		w.fail("the member is no longer required")
	}
}

// An update of the same revision proves a refusal only if it was sent after the conflict.
func TestUpdateFromBeforeAConflictDoesNotEndJoin(t *testing.T) {
	w := filled(t, 1, 4)
	w.fall(2)
	w.until("excluded", func() bool { return !w.e.replicas[2].inSync })
	call := w.withhold(func(m *MetaCall) bool { return m.Change != nil && m.Change.Changes[0].Add != nil }, func() { w.fall(2) })
	w.step(&Refresh{Volume: w.known()})
	w.vol.Revision++
	res, err := w.commit(call)
	if w.step(&MetaDone{Call: call, Result: res, Err: err}); w.e.replicas[2].join.dead {
		w.fail("the join was given up")
	}
}

func TestCommandOfAnEndedEpochEndsTheEngine(t *testing.T) {
	w := filled(t, 1, 4)
	call := w.allocating()
	w.vol.Epoch++
	w.meta(call)
	if got := w.ends(&Op{Kind: OpWrite, Len: ids.BlockSize}); got != status.Fenced {
		w.fail("a later write was answered %v", got)
	}
}

func TestLayerPreparedInAnotherEpochIsRefused(t *testing.T) {
	w := filled(t, 1, 4)
	v := w.prepare()
	v.Epoch++
	w.step(&Freeze{Volume: v, Until: w.now + time.Hour})
	if len(w.cuts) != 1 || w.cuts[0].State != FreezeGivenUp {
		w.fail("the freeze was answered %+v", w.cuts)
	}
}

// What an update says of a member belongs to its revision, which the engine has yet to adopt.
func TestDeferredUpdateChangesNoMember(t *testing.T) {
	w := filled(t, 1, 4)
	w.allocating()
	v := w.known()
	v.Revision, v.Members[2].InSync, v.Members[2].MergeFrom = v.Revision+1, false, 5
	if w.step(&Refresh{Volume: v}); w.e.replicas[2].mergeFrom != 0 {
		w.fail("an in-sync member is taken to lack layer %d", w.e.replicas[2].mergeFrom)
	}
}

// The update may still list a layer that a merge with an unknown outcome has pruned.
func TestMergeWaitsForUpdateAfterUnknownOutcome(t *testing.T) {
	w := filled(t, 1, 4)
	cutOf(w, "gone").State = pb.LayerState_LAYER_STATE_DELETED
	w.e.reclaimKnown = w.vol.Revision + 1
	w.step(&Refresh{Volume: w.known()})
	if w.settleFor(time.Minute); w.layer(0) == nil {
		w.fail("the layer was merged")
	}
	w.vol.Revision++
	w.until("merged", func() bool { return w.layer(0) == nil })
}

// The update was current when it arrived, but an exclusion has been committed since.
func TestUpdateFromBeforeAnExclusionDoesNotEndJoin(t *testing.T) {
	w := newWorld(t, 1)
	w.addStores(5)
	w.serving()
	w.fall(4)
	w.until("excluded", func() bool { return !w.e.replicas[4].inSync })
	change := func(m *MetaCall) bool { return m.Change != nil }
	add := w.withhold(change, func() { w.fall(4) })
	w.e.cfg.Stall = time.Hour // the others' replies stay recent
	w.fall(3)
	w.e.out = &w.out
	w.e.pingAll()
	w.drain()
	w.settleFor(time.Second)
	exclusion := w.withhold(change, func() { w.step(&MetaDone{Call: add, Err: status.Errorf(status.Conflict, "refused")}) })
	w.step(&Refresh{Volume: w.known()})
	if w.meta(exclusion); w.e.replicas[3].inSync || w.e.replicas[4].join.dead {
		w.fail("the exclusion is not committed, or the join was given up")
	}
}

// The attach has neither sealed nor reconciled that member.
func TestMemberMarkedInSyncDuringAttachIsExcluded(t *testing.T) {
	w := filled(t, 1, 4)
	w.detached()
	w.vol.Members[2].InSync = false
	w.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Settle }
	w.attach()
	w.until("settling", func() bool { return len(w.kept) == 2 && w.e.replicas[2].up })
	w.vol.Members[2].InSync, w.vol.Revision = true, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	w.release()
	w.until("excluded", func() bool { return !w.vol.Members[2].InSync })
}

// The first request may take effect as long as its revision is current.
func TestMergeWithUnknownOutcomeEndsOnlyAtALaterRevision(t *testing.T) {
	w := filled(t, 1, 4)
	cutOf(w, "gone").State = pb.LayerState_LAYER_STATE_DELETED
	answer := func(k status.Kind) {
		call := w.withhold(func(m *MetaCall) bool { return m.Prune != nil }, func() { w.step(&Refresh{Volume: w.known()}) })
		w.step(&MetaDone{Call: call, Err: status.Errorf(k, "failed")})
	}
	for _, k := range []status.Kind{status.Unknown, status.Conflict} {
		if answer(k); w.e.reclaim == nil {
			w.fail("after %v, another merge may begin", k)
		}
	}
	w.vol.Revision++
	if answer(status.Unknown); w.e.reclaim == nil {
		w.fail("another merge may begin")
	}
	w.vol.Revision++
	if answer(status.Conflict); w.e.reclaim != nil || w.e.reclaimKnown != w.vol.Revision {
		w.fail("the merge goes on, or the next one may use the layers of revision %d", w.e.reclaimKnown)
	}
}
