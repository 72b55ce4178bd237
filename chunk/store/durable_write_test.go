package store

import (
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// newHeldSyncs returns a store that expects no flushes, and whose syncs the test completes.
func newHeldSyncs(t *testing.T) *earlySyncs {
	e := &earlySyncs{Mem: formatMem(t), t: t, in: newInbox(), holding: map[disk.Kind]bool{}}
	e.s = open(t, e, testBoot)
	e.holding[disk.Sync] = true
	return e
}

// durablePut returns a Write of block 0 with FlagDurable. n is its value and its version counter.
func durablePut(n uint64) wire.Request {
	q := put(1, 0, 1, ids.MakeVersion(1, n), n)
	q.Flags |= wire.FlagDurable
	return q
}

func TestDurableWriteIsAnsweredAfterItsSync(t *testing.T) {
	for name, submit := range map[string]func(*earlySyncs) (value, id uint64){
		"alone": func(e *earlySyncs) (uint64, uint64) { return 5, e.submit(durablePut(5)) },
		"during an earlier sync": func(e *earlySyncs) (uint64, uint64) {
			e.submit(durablePut(4))
			return 5, e.submit(durablePut(5))
		},
		"superseded": func(e *earlySyncs) (uint64, uint64) {
			e.submit(put(1, 0, 1, ids.MakeVersion(1, 9), 9))
			return 9, e.submit(durablePut(5))
		},
		"after waiting for space": func(e *earlySyncs) (uint64, uint64) {
			free := e.s.free
			e.s.free, e.s.allocating = nil, true
			id := e.submit(durablePut(5))
			if len(e.s.waiting) != 1 {
				e.t.Fatal("the write does not wait")
			}
			e.s.free, e.s.allocating = free, false
			e.s.Step(0)
			return 5, id
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := newHeldSyncs(t)
			value, id := submit(e)
			if rep := e.in.got[id]; rep != nil {
				t.Fatalf("answered before the sync: %+v", rep)
			}
			if e.mustBeDurable(value, id); e.in.got[id].Flags&wire.FlagDurable == 0 {
				t.Error("the reply lacks FlagDurable")
			}
		})
	}
}

func TestParkedDurableWriteIsSynced(t *testing.T) {
	e := newEvicted(t)
	e.send(wire.Request{Kind: wire.List, Volume: 1, Chunk: 1, Count: 10})
	e.send(wire.Request{Kind: wire.List, Volume: 1, Chunk: 2, Count: 10}) // nothing overtakes this one
	reply, before := e.send(durablePut(1000)), e.s.lsn
	if reply() != nil {
		t.Fatal("the write was not parked")
	}
	e.settle()
	if rep := mustOK(t, reply()); rep.Flags&wire.FlagDurable == 0 || e.s.durable <= before {
		t.Errorf("the reply has flags %#x; the write follows LSN %d, and %d is durable", rep.Flags, before, e.s.durable)
	}
}

func TestFailedSyncFailsADurableWrite(t *testing.T) {
	e := newHeldSyncs(t)
	id := e.submit(durablePut(5))
	e.complete(syscall.EIO)
	if rep := e.in.got[id]; rep == nil || rep.Status != status.IO || rep.Flags&wire.FlagDurable != 0 {
		t.Errorf("the write is answered with %+v", rep)
	}
}

func TestDurableVersionIsRaisedWithoutAFullFlush(t *testing.T) {
	for _, q := range []wire.Request{durablePut(9), {Kind: wire.Flush, Volume: 1, Flags: wire.FlagNoSync}} {
		d := formatMem(t)
		s, want, field := open(t, d, testBoot), ids.MakeVersion(1, 5), &q.Durable
		if q.Kind == wire.Write {
			field = &q.Limit
		}
		mustOK(t, ask(s, durablePut(5)))
		for _, *field = range []ids.Version{want, want - 1} {
			mustOK(t, ask(s, q))
		}
		mustOK(t, ask(s, durablePut(10))) // its batch logs the version
		rep := mustOK(t, ask(open(t, d.Crash(1, 0), "boot-2"), wire.Request{Kind: wire.Seal, Volume: 1, Epoch: 2}))
		if rep.Durable != want || rep.Flags&wire.FlagDurable == 0 {
			t.Errorf("%s: a seal reports the durable version %s and flags %#x", q.Kind, rep.Durable, rep.Flags)
		}
	}
}

func TestAnnouncedVersionBecomesDurableOnAnIdleStore(t *testing.T) {
	d := formatMem(t)
	s, want := open(t, d, testBoot), ids.MakeVersion(1, 5)
	mustOK(t, ask(s, durablePut(5)))
	s.Step(markEvery)
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1, Flags: wire.FlagNoSync, Durable: want}))
	s.Step(2 * markEvery)
	if rep := mustOK(t, ask(open(t, d.Crash(1, 0), "boot-2"), wire.Request{Kind: wire.Seal, Volume: 1, Epoch: 2})); rep.Durable != want {
		t.Errorf("after a power loss, the durable version is %s", rep.Durable)
	}
}

func TestFlushWithoutSyncIsNoCommit(t *testing.T) {
	w, answered := newTimed(t), 0
	w.run(roundLength) // the first tick frees a segment
	durable := w.s.durable
	for range 2 * flushStreak {
		w.write(1, 0, 1, func(*wire.Reply) {})
		w.send(wire.Request{Kind: wire.Flush, Volume: 1, Flags: wire.FlagNoSync}, func(*wire.Reply) { answered++ })
		w.run(roundLength / 10)
	}
	if answered != 2*flushStreak || w.s.durable != durable || w.s.guestsCommit() {
		t.Errorf("%d flushes were answered and %d batches synced; guests commit: %v", answered, w.s.durable-durable, w.s.guestsCommit())
	}
}

func TestDurableZeroingIsAnsweredAfterItsSync(t *testing.T) {
	e := newHeldSyncs(t)
	e.submit(put(1, 0, 1, ids.MakeVersion(1, 4), 4))
	q := durablePut(5)
	q.Kind, q.Data, q.Sums = wire.Zero, nil, nil
	id := e.submit(q)
	for e.in.got[id] == nil {
		e.complete(nil)
	}
	if mustOK(t, e.in.got[id]).Flags&wire.FlagDurable == 0 {
		t.Error("the reply lacks FlagDurable")
	}
	verify(t, open(t, e.Crash(1, 0), "boot-2"), model{{1, 0}: {wire.EntryZero, q.Version, 0}}, 1, "after the zeroing")
}
