package volume

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// flip corrupts a stored block, if it exists and is intact on all stores.
func (w *world) flip(i int, block uint64) bool {
	k := w.key(block)
	for _, s := range w.stores {
		if s.bad[k] || s.blocks[k].en != w.stores[i].blocks[k].en {
			return false
		}
	}
	if b, ok := w.stores[i].blocks[k]; !ok || b.en.Kind != wire.EntryData {
		return false
	}
	w.stores[i].bad[k] = true
	return true
}

// hopeless reports whether a block is bad on every in-sync store that is up.
func (w *world) hopeless(block uint64) bool {
	for i, m := range w.vol.Members {
		k := w.key(block)
		if m.InSync && w.stores[i].up && !w.stores[i].bad[k] && w.stores[i].blocks[k].en.Kind != wire.EntryPoison {
			return false
		}
	}
	return true
}

// A corrupt block is never returned. It is read from another replica and repaired, while stores
// fail and gateways crash.
func TestCorruptBlocksAreServedAndRepaired(t *testing.T) {
	flipped, repaired := 0, uint64(0)
	for seed := range uint64(400) {
		w := newWorld(t, seed)
		w.flaky = seed%2 == 1
		w.attach()
		val := byte(0)
		for range 60 {
			val = w.someLoad(val)
			for range w.rng.IntN(40) {
				w.deliver()
			}
			i, whole := w.rng.IntN(testStores), w.e.State() == Serving && w.allInSync() && w.down() < 0
			switch w.rng.IntN(8) {
			case 0: // only one member is down at a time, so another has the block intact
				if d := w.down(); d >= 0 {
					w.fall(d)
				} else if whole {
					w.fall(i)
				}
			case 1:
				repaired += w.e.Info().Stats.Repaired
				w.attach()
			default:
				if whole && w.flip(i, uint64(w.rng.IntN(testHot))) {
					flipped++
				}
			}
		}
		w.converge()
		repaired += w.e.Info().Stats.Repaired
	}
	if flipped < 700 || repaired < 50 {
		t.Fatalf("only %d blocks flipped and %d repaired", flipped, repaired)
	}
}

// filled returns a serving volume whose first n blocks hold n, n-1, …, 1.
func filled(t *testing.T, seed uint64, n int) *world {
	w := newWorld(t, seed)
	w.serving()
	for b := range n {
		w.write(uint64(b), byte(n-b))
	}
	w.until("filled", w.idle)
	return w
}

// A long read succeeds although each replica has a different bad block, and exactly the bad blocks
// that were read are repaired.
func TestCorruptBlockOnEachReplica(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 8)
		w.flip(0, 1)
		w.flip(1, 4)
		w.flip(2, 6)
		w.flip(0, 6)
		op := &Op{Kind: OpRead, Off: 100, Len: 8*ids.BlockSize - 300, Data: make([]byte, 8*ids.BlockSize-300)}
		w.do(op, w.ok("read"))
		w.until("read", w.idle)
		for i, b := range op.Data {
			if want := byte(8 - (i+100)/ids.BlockSize); b != want {
				w.fail("byte %d is %d, want %d", i, b, want)
			}
		}
		w.until("repaired", func() bool { return len(w.stores[0].bad) == 0 })
		if n := len(w.stores[1].bad); n != 1 {
			w.fail("store 1 has %d bad blocks, want the one that nobody read from it", n)
		}
	}
}

// A delayed repair does not overwrite a newer write.
//
// Safeguard: the limit of the repair's Install is just above the repaired version.
func TestRepairDoesNotUndoNewerWrite(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.flip(0, 2)
		w.keep = func(i int, q *wire.Request) bool { return i != 0 && q.Kind == wire.Read }
		w.read(2)
		w.until("asked another", func() bool { return len(w.kept) == 1 })
		read := w.kept[0]
		w.kept, w.keep = nil, func(i int, q *wire.Request) bool { return i != 0 && q.Kind == wire.Write }
		w.write(2, 77)
		w.write(3, 78)
		w.until("at one member", func() bool { return len(w.kept) == 4 && w.stores[0].blocks[w.key(2)].data[0] == 77 })
		w.pending = append(w.pending, read)
		w.until("repair sent", func() bool {
			return slices.ContainsFunc(w.stores[0].log, func(q wire.Request) bool { return q.Kind == wire.Install })
		})
		w.release()
		w.until("answered", w.idle)
		w.must(2, 77)
		w.same()
	}
}

// A block that is corrupt on every replica returns an error until it is overwritten. Other blocks
// are unaffected.
func TestCorruptEverywhereFailsUntilOverwritten(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		for i := range w.stores {
			w.stores[i].bad[w.key(2)] = true
		}
		got := map[uint64]status.Kind{}
		for b := range uint64(4) {
			op := &Op{Kind: OpRead, Off: b * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
			w.do(op, func(k status.Kind) { got[b] = k })
		}
		part := &Op{Kind: OpWrite, Off: 2*ids.BlockSize + 7, Len: 9, Data: ones(9)}
		w.do(part, func(k status.Kind) { got[4] = k })
		w.until("read", w.idle)
		if got[2] != status.IO || got[4] != status.IO || got[0] != status.OK || got[1] != status.OK || got[3] != status.OK {
			w.fail("answers %v", got)
		}
		w.write(2, 99)
		w.until("written", w.idle)
		w.read(2)
		w.until("read", w.idle)
	}
}

// A bad block on the only survivor does not stop a join. The joiner gets poison for that block, and
// the next write repairs both.
//
// Safeguard: fetch installs poison after the last try.
func TestJoinCompletesDespiteCorruptSource(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 6)
		w.fall(2)
		w.fall(1)
		w.attach() // excludes the two; the remaining one has everything
		w.until("serving", func() bool { return w.e.State() == Serving })
		for b := range uint64(6) {
			w.write(b, byte(50+b))
		}
		w.until("written", w.idle)
		w.stores[0].bad[w.key(3)] = true
		w.fall(1)
		w.fall(2)
		w.until("in sync", w.allInSync)
		if en := w.stores[1].blocks[w.key(3)].en; en.Kind != wire.EntryPoison || en.Version != w.stores[0].blocks[w.key(3)].en.Version {
			w.fail("the joiner holds %+v", en)
		}
		w.write(3, 99)
		w.until("written", w.idle)
		w.readAll()
		w.until("read", w.idle)
		w.same()
	}
}

// A joiner keeps the last intact version of a block that is poison on its sources.
//
// Safeguard: the poison case in difference.
func TestJoinKeepsLastIntactBlock(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 6)
		w.fall(2)
		w.until("out", func() bool { return !w.vol.Members[2].InSync })
		for _, s := range w.stores[:2] {
			b := s.blocks[w.key(3)]
			b.en.Kind, b.en.Sum, b.data = wire.EntryPoison, 0, nil
			s.blocks[w.key(3)] = b
		}
		w.fall(2)
		w.until("in sync", w.allInSync)
		w.read(3)
		w.until("read", w.idle)
		w.until("repaired", func() bool { return w.stores[0].blocks[w.key(3)].en.Kind == wire.EntryData })
	}
}

// A store's reply with a block from another address is rejected, even with that block's valid
// checksum.
//
// Safeguard: entriesMatch checks against the requested identity.
func TestReadRejectsMisdirectedBlock(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 8)
		w.fall(0) // the local store, which verifies its own data
		w.until("out", func() bool { return !w.vol.Members[0].InSync })
		w.stores[1].tamper = func(q *wire.Request, r *wire.Reply) {
			if q.Kind == wire.Read && q.Block == 3 {
				other := *q
				other.Block = 5
				w.stores[1].tamper = nil
				*r = *w.stores[1].do(&other)
				r.ID = q.ID
			}
		}
		for range 4 {
			w.read(3)
		}
		w.until("read", w.idle)
	}
}
