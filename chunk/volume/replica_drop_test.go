package volume

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// drainable returns a volume with four written blocks on n stores, and a spare store.
func drainable(t *testing.T, seed uint64, n int) *world {
	w := newWorld(t, seed)
	w.addStores(n)
	w.serving()
	for b := range 4 {
		w.write(uint64(b), byte(4-b))
	}
	w.until("filled", w.idle)
	w.stores, w.spare = append(w.stores, newMemStore(n)), []int{n}
	return w
}

func (w *world) drainStore(i int) {
	w.leaving[i] = true
	w.step(&Refresh{Volume: w.known()})
}

func (w *world) poison(i int, block uint64) {
	b := w.stores[i].blocks[w.key(block)]
	b.en.Kind, b.en.Sum, b.data = wire.EntryPoison, 0, nil
	w.stores[i].blocks[w.key(block)] = b
}

func TestMoveWaitsForReadErrorsToPass(t *testing.T) {
	for seed := range uint64(10) {
		w := drainable(t, seed, 1)
		w.stores[0].failing = true
		w.drainStore(0)
		if w.settleFor(3 * time.Minute); w.left[0] {
			w.fail("the only copy was given up")
		}
		w.stores[0].failing = false
		w.until("moved", func() bool { return w.left[0] })
		for b := range 4 {
			w.must(uint64(b), byte(4-b))
		}
	}
}

func TestMoveGivesUpBlocksOnceTheirLossIsAccepted(t *testing.T) {
	w := drainable(t, 1, 1)
	w.stores[0].failing = true
	w.drainStore(0)
	w.settleFor(3 * time.Minute)
	w.givenUp = map[int]bool{0: true}
	w.step(&Refresh{Volume: w.known()})
	if w.settleFor(5 * time.Second); !w.left[0] || w.stores[1].blocks[w.key(2)].en.Kind != wire.EntryPoison {
		w.fail("the move has not ended with poison")
	}
}

// A block with a wrong checksum on all replicas is lost already.
func TestMoveCompletesDespiteLostBlock(t *testing.T) {
	w := drainable(t, 1, 1)
	w.stores[0].bad[w.key(2)] = true
	w.drainStore(0)
	w.until("moved", func() bool { return w.left[0] })
	w.must(1, 3)
}

func TestMoveKeepsLastGoodCopy(t *testing.T) {
	for seed := range uint64(20) {
		w := drainable(t, seed, 2)
		w.e.compareAt = never
		w.poison(0, 2) // the local replica is the first source
		w.drainStore(1)
		w.until("moved", func() bool { return w.left[1] })
		w.must(2, 2)
	}
}

func TestMoveToSickDiskKeepsLastGoodCopy(t *testing.T) {
	w := drainable(t, 1, 2)
	w.e.compareAt = never
	w.stores[0].bad[w.key(2)] = true
	s, spoiled := w.stores[2], false
	s.tamper = func(q *wire.Request, _ *wire.Reply) {
		if _, has := s.blocks[w.key(2)]; has && q.Kind == wire.Install && !spoiled {
			s.bad[w.key(2)], spoiled = true, true
		}
	}
	w.drainStore(1)
	w.until("moved", func() bool { return w.left[1] })
	w.must(2, 2)
}

func TestFewerReplicasKeepLastGoodCopy(t *testing.T) {
	for seed := range uint64(20) {
		w := drainable(t, seed, 2)
		w.e.compareAt = never
		w.poison(0, 1)
		w.stores[0].bad[w.key(2)] = true
		w.stores[1].failing, w.copies = true, 1
		w.step(&Refresh{Volume: w.known()})
		if w.settleFor(10 * time.Second); w.left[1] {
			w.fail("the only copy was given up")
		}
		w.stores[1].failing = false
		w.until("removed", func() bool { return w.left[1] })
		if b := w.stores[0].durable[w.key(1)]; b.en.Kind != wire.EntryData {
			w.fail("the replica that stays has %+v on its disk", b.en)
		}
		w.must(1, 3)
		w.must(2, 2)
	}
}

// An offline replica may have the last copy of a block. It stays for however long that lasts, also
// under a new writer, until it returns, the block is overwritten, or the loss is accepted.
func TestAbsentLastCopyStays(t *testing.T) {
	removals := map[string]func(w *world){
		"rebuild":        func(*world) {},
		"drain":          func(w *world) { w.drainStore(2) },
		"fewer replicas": func(w *world) { w.copies = 2; w.step(&Refresh{Volume: w.known()}) },
	}
	ends := map[string]func(w *world){
		"return":    func(w *world) { w.fall(2); w.drainStore(2) },
		"overwrite": func(w *world) { w.write(2, 2) },
		"accept":    func(w *world) { w.givenUp = map[int]bool{2: true}; w.drainStore(2) },
	}
	for removal, remove := range removals {
		for name, end := range ends {
			t.Run(removal+", "+name, func(t *testing.T) {
				w := drainable(t, 1, 3)
				w.poison(0, 2)
				w.stores[1].bad[w.key(2)] = true
				w.fall(2)
				w.grace = 5 * time.Second
				for range 2 {
					w.serving()
					remove(w)
					if w.settleFor(time.Minute); w.left[2] {
						w.fail("the only copy was given up")
					}
				}
				end(w)
				if w.settleFor(3 * time.Minute); !w.left[2] {
					w.fail("the replica was not removed")
				}
				if name != "accept" {
					w.must(2, 2)
				}
			})
		}
	}
}

// One lost block does not keep the rest of its chunk from getting a new replica, or the volume from
// going on with that alone.
func TestRebuildBesideAbsentLastCopy(t *testing.T) {
	w := drainable(t, 1, 2)
	w.copies = 2
	w.poison(0, 2)
	w.fall(1)
	w.drainStore(1)
	if w.settleFor(10 * time.Second); w.left[1] || !w.holds(2, 2) {
		w.fail("the old and the new replica do not both count")
	}
	w.fall(0)
	w.write(3, 9)
	w.until("written", w.idle)
	w.must(1, 3)
}

func TestSurplusLeavesTheHostThatHasTwo(t *testing.T) {
	w := drainable(t, 1, 3)
	w.vol.Members[1].Host = w.vol.Members[0].Host
	w.copies = 2
	w.serving()
	if w.settleFor(10 * time.Second); w.left[2] || w.left[0] == w.left[1] {
		w.fail("members that have left: %v", w.left)
	}
}

// The new disk damages a block as it is written.
func TestMoveReadsBackTheOnlyReplica(t *testing.T) { testMoveReadsBack(t, 1) }

// The replicas that stay are in sync, but cannot read that block either.
func TestMoveReadsBackBesideOtherReplicas(t *testing.T) { testMoveReadsBack(t, 3) }

func testMoveReadsBack(t *testing.T, replicas int) {
	w := drainable(t, 1, replicas)
	w.e.damageAt = 1 << 60 // no scrub has found the damage
	for _, s := range w.stores[1:replicas] {
		s.bad[w.key(2)] = true
	}
	s, damaged := w.stores[replicas], false
	s.tamper = func(q *wire.Request, _ *wire.Reply) {
		if q.Kind == wire.Install && !damaged && slices.ContainsFunc(q.Entries, func(en wire.Entry) bool { return en.Block == 2 }) {
			s.bad[w.key(2)], damaged = true, true
		} else if q.Kind == wire.Read && q.Flags&(wire.FlagRaw|wire.FlagDirect) == wire.FlagRaw {
			t.Error("the page cache may have answered the check")
		}
	}
	w.drainStore(0)
	w.until("moved", func() bool { return w.left[0] })
	w.must(2, 2)
}

func TestRebuildCompletesIfAnotherReplicaHasThePoisonedBlock(t *testing.T) {
	w := drainable(t, 1, 3)
	w.e.compareAt = never
	w.poison(0, 2)
	w.fall(2)
	w.drainStore(2)
	w.until("moved", func() bool { return w.left[2] })
	w.must(2, 2)
}

func TestFewerReplicasKeepWriteThatTheOthersLost(t *testing.T) {
	w := drainable(t, 1, 2)
	w.e.compareAt, w.copies = never, 1
	delete(w.stores[0].blocks, w.key(2))
	w.step(&Refresh{Volume: w.known()})
	w.until("removed", func() bool { return w.left[1] })
	w.must(2, 2)
}

// A real disk tries for seconds before it fails a read.
func TestMoveOutlastsSlowReadErrors(t *testing.T) {
	x := withLatency(drainable(t, 1, 1), func(i int, q *wire.Request) time.Duration {
		if i == 0 && q.Kind == wire.Read {
			return 7 * time.Second
		}
		return 0
	})
	x.stores[0].failing, x.givenUp = true, map[int]bool{0: true}
	x.drainStore(0)
	if x.run(20*time.Minute, func() bool { return !x.left[0] }); !x.left[0] {
		x.fail("the move has no end")
	}
}

// A join outlasts a source's read errors. If they stay, it ends all the same.
func TestJoinRetriesFailedReads(t *testing.T) {
	for lasts, want := range map[time.Duration]wire.EntryKind{20 * time.Second: wire.EntryData, time.Minute: wire.EntryPoison} {
		w := drainable(t, 1, 2)
		w.e.compareAt = never
		w.fall(1)
		w.write(2, 50)
		w.until("written", w.idle)
		w.stores[0].failing = true
		w.fall(1)
		w.settleFor(lasts)
		w.stores[0].failing = false
		w.until("in sync", w.allInSync)
		if got := w.stores[1].blocks[w.key(2)].en.Kind; got != want {
			w.fail("after read errors for %v, the joiner has an entry of kind %d", lasts, got)
		}
	}
}

// A chunk that always has writes in flight cannot reuse the positions of the replicas that have left.
func TestBusyChunkHasNoMorePositionsThanItsJobs(t *testing.T) {
	w := filled(t, 1, 4)
	w.write(1, 9)
	c := w.e.chunks.at(0)
	for w.e.placeIn(c, w.e.vacant) >= 0 {
	}
	if len(c.replicas) > len(c.jobs[0].legs) {
		t.Errorf("%d positions", len(c.replicas))
	}
}

// Metadata hears of a loss only if a block was in fact given up.
func TestRemovalReportsAcceptedLoss(t *testing.T) {
	for _, offline := range []bool{false, true} {
		for _, copies := range []uint32{1, 2} {
			for _, lost := range []bool{false, true} {
				w := drainable(t, 1, 2)
				if w.stores[1].failing = true; lost {
					w.poison(0, 2)
				}
				if offline {
					w.fall(1)
				}
				w.givenUp, w.copies = map[int]bool{1: true}, copies
				w.drainStore(1)
				w.until("removed", func() bool { return w.left[1] })
				if told := slices.ContainsFunc(w.moves, func(op *pb.MoveChunks) bool { return slices.ContainsFunc(op.Moves, (*pb.ChunkMove).GetLoses) }); told != lost {
					w.fail("offline %v, %d replicas: lost %v, reported %v", offline, copies, lost, told)
				}
			}
		}
	}
}

// The guest writes nothing, so none of its flushes reaches the stores.
func TestRepairOfIdleVolumeBecomesDurable(t *testing.T) {
	w := drainable(t, 1, 2)
	w.flush()
	w.until("flushed", w.idle)
	s, k := w.stores[0], w.key(2)
	w.poison(0, 2)
	s.durable[k] = s.blocks[k]
	for range 20 {
		w.must(2, 2)
	}
	if w.settleFor(3 * damageEvery); s.durable[k].en.Kind != wire.EntryData {
		w.fail("a power cut would undo the repair, after which the block is of kind %d", s.blocks[k].en.Kind)
	}
}

// The check reads the leaving replica only for a block that the heir has lost. Any other read could fail the
// check, or put a block back into a layer that a merge has emptied.
func TestDropCheckReadsOnlyWhatTheHeirHasLost(t *testing.T) {
	for name, x := range map[string]struct {
		heir, leaving, from ids.Version
		kind                wire.EntryKind // of the heir
		merging, read       bool
	}{
		"lost write":            {heir: 5, leaving: 6, from: 9, kind: wire.EntryData, read: true},
		"moved by a merge":      {heir: 5, leaving: 6, from: 9, kind: wire.EntryZero, merging: true},
		"write since the check": {heir: 5, leaving: 9, from: 9, kind: wire.EntryData},
		"poison":                {heir: 6, leaving: 6, from: 9, kind: wire.EntryPoison, read: true},
		"newer poison":          {heir: 7, leaving: 6, from: 9, kind: wire.EntryPoison},
	} {
		w := drainable(t, 1, 2)
		w.e.compareAt = never
		k, heir, leaving := w.key(2), w.stores[0], w.stores[1]
		b := leaving.blocks[k]
		b.en.Version = x.leaving
		leaving.blocks[k], leaving.failing = b, true
		b.en.Version, b.en.Kind = x.heir, x.kind
		heir.blocks[k] = b
		if x.merging {
			w.e.layers.merges, w.e.reclaimAfter = []merge{{child: 1}}, never
		}
		var passed, failed bool
		rs := w.e.replicas
		check := &dropCheck{c: w.e.chunks.at(0), leaving: rs[1], justSent: true, r: rs[0], from: x.from,
			live: func() bool { return true }, waits: func(*replica) bool { return true },
			done: func() { passed = true }, fail: func(string) { failed = true }}
		w.e.out = &w.out
		w.e.checkRanges(check, rs[:2], []int{0})
		w.drain()
		if w.until("checked", func() bool { return passed || failed }); failed != x.read {
			t.Errorf("%s: the failing disk was read: %v", name, failed)
		}
	}
}
