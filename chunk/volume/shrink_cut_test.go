package volume

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

const lastBlock = testSize/ids.BlockSize - 1

// cutLastChunk commits a final shrink to one chunk, and returns the chunk that it removes.
func (w *world) cutLastChunk() ids.ChunkID {
	cut := w.key(lastBlock).chunk
	w.chunks = slices.DeleteFunc(slices.Clone(w.chunks), func(c *pb.Chunk) bool { return ids.ChunkID(c.Id) == cut })
	w.vol.SizeBytes, w.vol.Cuts, w.vol.CutUpto, w.vol.Revision = testChunk, 1, uint64(cut), w.vol.Revision+1
	return cut
}

func TestCutWaitsForWritesToItsChunks(t *testing.T) {
	w := filled(t, 1, 4)
	w.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Write }
	w.do(&Op{Kind: OpWrite, Off: lastBlock * ids.BlockSize, Len: ids.BlockSize, Data: ones(ids.BlockSize)}, w.ok("write"))
	w.until("sent", func() bool { return len(w.kept) == testStores })
	w.cutLastChunk()
	if w.step(&Refresh{Volume: w.known(), Map: MapOf(w.chunks)}); w.e.Cuts() != 0 {
		w.fail("a chunk was dropped under a write")
	}
	w.release()
	w.until("written", w.idle)
	if w.step(&Refresh{Volume: w.known(), Map: MapOf(w.chunks)}); w.e.Cuts() != 1 {
		w.fail("the cut was not applied after the write")
	}
}

func TestCutKeepsChunkAllocatedAfterItsMapWasRead(t *testing.T) {
	w := filled(t, 1, 4)
	before := MapOf(w.chunks)
	w.write(lastBlock, 9)
	w.until("written", w.idle)
	w.vol.Cuts, w.vol.CutUpto, w.vol.Revision = 1, w.chunks[0].Id, w.vol.Revision+1
	if w.step(&Refresh{Volume: w.known(), Map: before}); w.e.Cuts() != 1 {
		w.fail("the cut was not applied")
	}
	w.must(lastBlock, 9)
}

// The engine hears of the cut, but has no chunk map that shows which chunks it has removed.
func TestJoinCopiesNoChunkThatAnUnseenCutMayHaveRemoved(t *testing.T) {
	w := filled(t, 1, 4)
	w.write(lastBlock, 9)
	w.until("written", w.idle)
	w.fall(2)
	w.until("excluded", func() bool { return !w.e.replicas[2].inSync })
	w.vol.SizeBytes, w.vol.ShrunkFrom, w.vol.Revision = testChunk, testSize, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	cut, s := w.cutLastChunk(), w.stores[2]
	maps.DeleteFunc(s.blocks, func(k blockKey, _ memBlock) bool { return k.chunk == cut })
	w.hold = func(m *MetaCall) bool {
		if m.Look {
			w.toEngine(func() {
				w.step(&Refresh{Volume: w.known()})
				w.step(&MetaDone{Call: m, Result: &pb.Result{}})
			})
		}
		return m.Look
	}
	w.fall(2)
	if w.settleFor(5 * time.Second); s.hasChunk(cut) {
		w.fail("the store has the chunk again")
	}
	w.hold = nil
	w.until("in sync", w.allInSync)
}

// A newer epoch need not seal the stores of such a chunk, so they alone fence no flush.
func TestCutChunkDoesNotCountAfterGrowth(t *testing.T) {
	w := filled(t, 1, 4)
	w.write(lastBlock, 9)
	w.until("written", w.idle)
	c := w.e.chunks.withID(w.cutLastChunk())
	w.vol.SizeBytes = testSize
	if w.step(&Refresh{Volume: w.known(), Map: MapOf(w.chunks)}); w.e.keepsChunk(c) {
		w.fail("the chunk counts as kept")
	}
}

// Metadata would also release the members of the cut chunks, to which writes may still be in flight.
func TestReleaseWaitsForTheMapOfACut(t *testing.T) {
	w := newWorld(t, 1)
	w.addStores(4)
	w.copies = 3
	w.serving()
	w.write(0, 1)
	w.write(lastBlock, 9)
	w.until("written", w.idle)
	w.cutLastChunk()
	w.hold = func(m *MetaCall) bool { return m.Look }
	w.drainStore(3)
	if w.settleFor(2 * releaseEvery); w.left[3] {
		w.fail("the members were released")
	}
	w.step(&Refresh{Volume: w.known(), Map: MapOf(w.chunks)})
	w.until("released", func() bool { return w.left[3] })
}
