package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestStrayReplyAcknowledgesNoWrite(t *testing.T) {
	w := filled(t, 1, 4)
	var id uint64
	w.keep = func(i int, q *wire.Request) bool {
		if i != 2 || q.Kind != wire.Write {
			return false
		}
		id = q.ID
		return true
	}
	r := w.e.replicas[2]
	w.plainWrite(0, 50)
	w.until("one reply is missing", func() bool { return len(w.kept) == 1 && len(w.pending) == 0 })
	reply := func(gen, id uint64) {
		w.step(&Replies{Replica: 2, Gen: gen, Replies: []*wire.Reply{{Kind: wire.Write, ID: id}}})
	}
	for name, stray := range map[string]struct{ gen, id uint64 }{
		"on an earlier connection":      {r.gen - 1, id},
		"to an earlier use of the slot": {r.gen, id - 1<<32},
		"to no request":                 {r.gen, uint64(len(r.slots))},
	} {
		if reply(stray.gen, stray.id); w.idle() {
			w.fail("a reply %s has completed the write", name)
		}
	}
	w.release()
	w.until("written", w.idle)
	busy := r.busy
	if reply(r.gen, id); r.busy != busy {
		w.fail("a repeated reply was counted")
	}
}

func TestNewsOfAnEarlierConnectionIsIgnored(t *testing.T) {
	w := filled(t, 1, 4)
	old := w.stores[2].gen
	w.restart(2)
	w.until("sealed", w.allInSync)
	for _, ev := range []Event{&Up{2, old}, &Up{2, w.stores[2].gen}, &Down{2, old, "reset"}} {
		if w.step(ev); !w.allInSync() {
			w.fail("%T%+v has ended the current connection", ev, ev)
		}
	}
}

func TestNoWriteIsSentToUnsealedOrFailedReplica(t *testing.T) {
	for name, cause := range map[string]func(*world){
		"unsealed": func(w *world) { w.restart(2) },
		"failed":   func(w *world) { w.e.exclude(w.e.replicas[2], "failed") },
	} {
		w := filled(t, 1, 4)
		cause(w)
		var out Out
		w.e.Step(w.now, &Submit{[]*Op{{Kind: OpWrite, Len: ids.BlockSize, Data: ones(ids.BlockSize)}}}, &out)
		var sent [testStores]bool
		for _, s := range out.Sends {
			sent[s.Replica] = sent[s.Replica] || s.Req.Kind == wire.Write
		}
		if sent != [...]bool{true, true, false} {
			t.Errorf("%s: sent to %v", name, sent)
		}
	}
}

// The store returns from an image that has every write, but not everything that it reported durable.
func TestStoreWhoseLogEndsBeforeItsMarkIsExcluded(t *testing.T) {
	for end, excluded := range map[uint64]uint64{99: 1, 100: 0} {
		w := filled(t, 1, 4)
		w.e.replicas[2].mark = mark{run: 7, lsn: 100}
		w.stores[2].tamper = func(_ *wire.Request, r *wire.Reply) {
			if r.Kind == wire.Seal {
				r.SetRuns(wire.Runs{Current: 8, Previous: 7, PreviousEnd: end})
			}
		}
		w.restart(2)
		if w.until("in sync", w.allInSync); w.e.stats.Excluded != excluded {
			t.Errorf("a log that ended at %d: %d exclusions", end, w.e.stats.Excluded)
		}
	}
}

func TestMarkTakesOnlyPositionsOfTheSealedRun(t *testing.T) {
	r := &replica{mark: mark{run: 7, lsn: 100}}
	if r.advance(&wire.Reply{Kind: wire.Flush, Count64: 200}); r.mark.lsn != 100 {
		t.Errorf("before the seal, the mark moves to %d", r.mark.lsn)
	}
}

func TestLastDropOnlyRises(t *testing.T) {
	r := &replica{}
	r.advance(&wire.Reply{Status: status.NotFound, Version: 9})
	if r.advance(&wire.Reply{Status: status.NotFound, Version: 5}); r.lastDrop != 9 {
		t.Errorf("the last drop is at %d", r.lastDrop)
	}
}

// Without a chunk, no chunk's minimum of replicas protects the last member.
func TestEmptyVolumeKeepsAMember(t *testing.T) {
	w := newWorld(t, 1)
	w.serving()
	for i := range w.stores {
		w.fall(i)
	}
	if w.settleFor(3 * time.Second); len(w.metas) > 0 {
		w.fail("with no member serving, %v was committed", w.metas)
	}
}

// A replica that has answered since the suspicion may have lost power after that.
func TestExclusionNeedsRecentRepliesOfTheOthers(t *testing.T) {
	w := filled(t, 1, 4)
	r := w.e.replicas[0]
	if w.e.now = r.lastReply + w.e.cfg.Stall; w.e.answeredSince(r, r.alive) {
		t.Error("a replica that has been silent for a stall counts as alive")
	}
}

// The store of another writer of this epoch is not in sync, so the attach does not seal it.
func TestReusedEpochIsNoticedOnExcludedStore(t *testing.T) {
	for name, start := range map[string]func(*world){
		"join":     func(w *world) { w.attach() },
		"recovery": func(w *world) { _, _ = w.recover(Recovery{}) },
	} {
		t.Run(name, func(t *testing.T) {
			w := filled(t, 1, 4)
			w.detached()
			w.vol.Members[2].InSync = false
			epoch, k := ids.Epoch(w.vol.Epoch+1), w.key(0)
			b := w.stores[2].blocks[k]
			b.en.Version = ids.MakeVersion(epoch, 1)
			w.stores[2].blocks[k] = b
			start(w)
			if w.settleFor(3 * time.Second); w.e.State() != Ended || w.e.Above() != epoch {
				w.fail("the engine goes on, and is above %d", w.e.Above())
			}
		})
	}
}

// A store that has lost power since may lack the earlier writes that its sync would cover.
func TestSyncOfReplicaInDoubtCoversNothing(t *testing.T) {
	j, r := &job{covers: 5}, &replica{doubt: true}
	if j.noteSync(r, 0, &wire.Reply{Kind: wire.Write, Flags: wire.FlagDurable}); j.synced != 0 || r.disk.flushed != 0 {
		t.Errorf("synced on %b, flushed up to %d", j.synced, r.disk.flushed)
	}
}

// None of the replicas can be excluded, so the read would otherwise wait for them without end.
func TestReadThatEveryStoreFailsEnds(t *testing.T) {
	w := filled(t, 1, 4)
	w.hold = func(*MetaCall) bool { return true }
	for _, s := range w.stores {
		s.tamper = func(_ *wire.Request, r *wire.Reply) {
			if r.Kind == wire.Read {
				r.Status = status.IO
			}
		}
	}
	if got := w.ends(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}); got != status.IO {
		w.fail("the read was answered %v", got)
	}
}

// Its new connection is not sealed, so writes would wait for it without end.
func TestJoinerThatReconnectsDuringItsAdditionIsSealedAgain(t *testing.T) {
	w := filled(t, 1, 4)
	w.fall(2)
	w.until("excluded", func() bool { return !w.e.replicas[2].inSync })
	add := w.withhold(func(m *MetaCall) bool { return m.Change != nil }, func() { w.fall(2) })
	w.restart(2)
	w.meta(add)
	w.write(0, 50)
	w.until("written", w.idle)
	w.until("in sync", w.allInSync)
	w.same()
}
