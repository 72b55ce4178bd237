package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/wire"
)

// spoilers make a stored block permanently unreadable.
var spoilers = map[string]func(s *memStore, k blockKey){
	"wrong checksum": func(s *memStore, k blockKey) { s.bad[k] = true },
	"poison":         func(s *memStore, k blockKey) { s.blocks[k] = memBlock{en: poisonFor(s.blocks[k].en)} },
}

// A write reached only one member, and is then corrupted there. The block keeps its flushed value, and
// clients that may have seen the write acknowledged are told.
//
// Safeguard: withdraws.
func TestAttachWithdrawsCorruptUnflushedWrite(t *testing.T) {
	for how, spoil := range spoilers {
		for name, intact := range map[string][testStores]bool{
			"gateway crash": {true, true, true}, "power cut": {}, "the others lost power": {1: true},
		} {
			t.Run(how+"/"+name, func(t *testing.T) {
				for seed := range uint64(10) {
					w := halfWritten(t, seed)
					for i, s := range w.stores {
						s.intact = intact[i]
					}
					spoil(w.stores[1], w.key(2))
					if w.serving(); !w.allInSync() || w.e.MayHaveLostWrites() == intact[0] {
						w.fail("writes may be lost: %v", w.e.MayHaveLostWrites())
					}
					w.must(2, 2)
					w.same()
				}
			})
		}
	}
}

// The other members were restored from images, so their block is outdated and must not be served.
//
// Safeguard: unflushed.
func TestAttachDoesNotWithdrawFlushedWrite(t *testing.T) {
	w := halfWritten(t, 1)
	w.stores[1].durableVersion = w.stores[1].blocks[w.key(2)].en.Version
	w.stores[1].bad[w.key(2)] = true
	if w.serving(); w.stores[0].blocks[w.key(2)].en.Kind != wire.EntryPoison {
		w.fail("the older block is served")
	}
}

// A merge has moved a block on the sources, where it then goes bad. The joiner has the last good copy, in
// the other layer.
//
// Safeguard: installTwin.
func TestJoinKeepsBlockThatAMergeHasMoved(t *testing.T) {
	for how, spoil := range spoilers {
		t.Run(how, func(t *testing.T) {
			w := filled(t, 1, 4)
			w.fall(2)
			w.until("out", func() bool { return !w.vol.Members[2].InSync })
			here, joiner := w.key(3), w.stores[2]
			b, there := joiner.blocks[here], blockKey{here.chunk, 1, here.block}
			b.en.Layer = there.layer
			b.en.Sum = wire.SealedSum(w.e.volume, there.chunk, there.layer, there.block, b.en.Version, b.data, b.en.Tag)
			joiner.blocks[there] = b
			delete(joiner.blocks, here)
			spoil(w.stores[0], here)
			spoil(w.stores[1], here)
			w.fall(2)
			w.until("in sync", w.allInSync)
			w.must(3, 1)
		})
	}
}
