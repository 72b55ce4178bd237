package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The comparison finds silently lost writes and restores them from the replica with the newest
// version. Concurrent writes are preserved. A block whose newest version is unreadable becomes an
// error instead of reverting to an older version.
func TestCompareRepairsSilentlyLostWrites(t *testing.T) {
	for seed := range uint64(100) {
		w := filled(t, seed, 8)
		older := map[uint64]memBlock{} // as the first writes left them
		for b := range uint64(8) {
			older[b] = w.stores[0].blocks[w.key(b)]
			w.write(b, byte(50+b))
		}
		w.until("written", w.idle)
		w.write(6, 0)
		w.until("zeroed", w.idle)
		delete(w.stores[0].blocks, w.key(1)) // never written there
		w.stores[1].blocks[w.key(1)] = older[1]
		w.stores[2].blocks[w.key(2)] = older[2]
		w.stores[1].blocks[w.key(6)] = older[6] // the tombstone is lost
		w.stores[0].blocks[w.key(3)] = older[3]
		w.stores[1].bad[w.key(3)], w.stores[2].bad[w.key(3)] = true, true
		w.stores[2].blocks[w.key(4)] = older[4] // and is overwritten meanwhile
		w.e.compareAt = w.now
		w.step(&Tick{})
		for range w.rng.IntN(10) {
			w.deliver()
		}
		w.write(4, 99)
		w.write(5, 98)
		w.until("compared", func() bool { w.step(&Tick{}); return w.idle() && w.e.compare == nil })
		want := map[uint64]byte{0: 50, 1: 51, 2: 52, 4: 99, 5: 98, 7: 57}
		for i, s := range w.stores {
			for b, v := range want {
				if got := s.blocks[w.key(b)]; got.en.Kind != wire.EntryData || got.data[0] != v {
					w.fail("store %d: block %d holds %v, not %d", i, b, got.en, v)
				}
			}
			if got := s.blocks[w.key(6)].en.Kind; got != wire.EntryZero {
				w.fail("store %d: trimmed block 6 is of kind %d", i, got)
			}
		}
		if got := w.stores[0].blocks[w.key(3)].en.Kind; got != wire.EntryPoison {
			w.fail("a block without a good copy is of kind %d on the store that had an older one", got)
		}
		if n := w.e.stats.Stale; n < 5 || n > 6 { // block 4 may have been overwritten first
			w.fail("%d blocks counted as lost", n)
		}
	}
}

// Store 0 had merged upward when the merge was interrupted and then deferred. Only store 1 has lost
// a write.
func TestCompareCountsNoLossInAHalfMergedLayer(t *testing.T) {
	w := filled(t, 1, 6)
	w.takeSnapshot()
	w.write(2, 90)
	w.until("written", w.idle)
	w.e.deferral = deferral{blocks: 1}
	w.keepLayer(0)
	w.moveBlock(1, 0, 1, 0)
	delete(w.stores[0].blocks, w.blockIn(0, 2))
	delete(w.stores[1].blocks, w.blockIn(1, 2))
	w.e.compareAt = w.now
	w.until("compared", func() bool { w.step(&Tick{}); return w.idle() && w.e.compare == nil })
	if s := w.stores[1]; w.e.Stale() != 1 || w.shows(s, s.blocks, 1)[2] != 90 {
		w.fail("%d blocks counted as lost, and store 1 shows %v", w.e.Stale(), w.shows(s, s.blocks, 1))
	}
}

// failDigests makes store 0 fail the digests of chunk 1, until w.keep is cleared.
func (w *world) failDigests() {
	w.keep = func(i int, q *wire.Request) bool {
		if i != 0 || q.Kind != wire.Digest || q.Chunk != w.e.chunks.next(1).id {
			return false
		}
		rep := w.stores[i].do(q)
		rep.Status = status.Corrupt
		w.toEngine(func() { w.step(&Replies{Replica: i, Gen: w.stores[i].gen, Replies: []*wire.Reply{rep}}) })
		return true
	}
}

func TestComparePassWaitsForAFailingChunk(t *testing.T) {
	w := lostInLastChunk(t, func(*pb.Volume) {})
	w.failDigests()
	w.setPaces(4 * time.Second)
	w.settleFor(4 * time.Second)
	delete(w.stores[1].blocks, w.key(0)) // the pass is beyond this chunk
	w.settleFor(4 * time.Second)
	if c := w.e.Compared(); w.e.Stale() != 2 || c.GetPasses() != 0 || c.GetNext() != 1 {
		w.fail("%d lost blocks were found, and the position is %v", w.e.Stale(), c)
	}
	w.keep = nil
	if w.settleFor(4 * time.Second); w.e.Compared().GetPasses() == 0 {
		w.fail("the position stays at %v", w.e.Compared())
	}
}

func TestCompareSessionEndsDespiteAFailingChunk(t *testing.T) {
	w := lostInLastChunk(t, func(*pb.Volume) {})
	w.failDigests()
	w.e.compared.resume(&pb.Volume{Maintenance: true, AttachedUnixNs: int64(time.Hour)})
	w.setPaces(2 * time.Hour)
	if w.settleFor(4 * time.Second); w.e.compareDue() || w.e.Stale() != 1 || w.e.Compared().GetPasses() != 0 {
		w.fail("due: %v; %d lost blocks were found, and the position is %v", w.e.compareDue(), w.e.Stale(), w.e.Compared())
	}
}
