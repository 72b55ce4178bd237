package volume

import (
	"maps"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// scatterTrims gives each store random unflushed trims, and returns the newest state of all blocks.
func (w *world) scatterTrims() map[blockKey]memBlock {
	const perChunk = testChunk / ids.BlockSize
	for c := range uint64(testSize / testChunk) {
		w.write(c*perChunk, 1)
		w.until("written", w.idle)
	}
	all := newMemStore(0)
	all.blocks = maps.Clone(w.stores[0].blocks)
	for i := range uint64(30) {
		first := w.rng.Uint32N(perChunk)
		q := &wire.Request{Kind: wire.Zero, Chunk: ids.ChunkID(w.chunks[w.rng.IntN(len(w.chunks))].Id), Block: ids.Block(first),
			Count: 1 + w.rng.Uint32N(perChunk-first), Version: ids.MakeVersion(w.e.epoch, 100+i)}
		for _, s := range []*memStore{all, w.stores[w.rng.IntN(testStores)], w.stores[w.rng.IntN(testStores)]} {
			s.write(q, &wire.Reply{})
		}
	}
	return all.blocks
}

// The stores list single blocks, in pages of different lengths.
func TestAttachHoldsOnePageAndOnePlan(t *testing.T) {
	const planLimit = 4
	for seed := range uint64(12) {
		w := filled(t, seed, 1)
		want := w.scatterTrims()
		for _, s := range w.stores {
			s.page = 5 + w.rng.IntN(30)
		}
		if seed%2 == 0 {
			w.stores[1].durableVersion = 0 // its chunks are listed in full
		}
		w.attach()
		a, resumed := w.e.attach, false
		a.planLimit = planLimit
		w.until("serving", func() bool {
			planned := 0
			for _, p := range a.plan {
				planned += len(p.entries)
			}
			for _, u := range a.cursors {
				if len(u.entries) > w.stores[u.r.index].page || planned > planLimit {
					w.fail("%d entries are listed, and %d planned", len(u.entries), planned)
				}
			}
			resumed = resumed || a.resume != nil
			return w.e.State() == Serving
		})
		w.same()
		if !resumed || !maps.EqualFunc(want, w.stores[0].blocks, func(a, b memBlock) bool { return a.en == b.en }) {
			w.fail("the plan was never full (%v), or some block is not the newest", !resumed)
		}
	}
}

// A member stalls while its unflushed write is copied. It alone has a flushed write too, in a later plan.
func TestAttachKnowsFlushedWritesBeyondItsPlan(t *testing.T) {
	w := halfWritten(t, 1)
	clear(w.done)
	for _, s := range w.stores {
		s.intact = false
	}
	only := w.stores[1]
	only.page, only.durableVersion = 1, only.blocks[w.key(2)].en.Version-1
	for i, v := range []ids.Version{only.durableVersion + 2, only.durableVersion + 3, only.durableVersion} {
		only.write(&wire.Request{Kind: wire.Zero, Chunk: w.key(2).chunk, Block: ids.Block(10 + i), Count: 1, Version: v}, &wire.Reply{})
	}
	w.stores[0].durableVersion = ids.MakeVersion(w.e.epoch, 0)
	x := withLatency(w, func(i int, q *wire.Request) time.Duration {
		if i == 1 && q.Kind == wire.Read {
			return 5 * time.Second
		}
		return 0
	})
	x.attach()
	x.e.attach.planLimit = 1
	x.run(time.Minute, func() bool { return x.e.State() != Serving })
	if w.stores[0].blocks[w.key(12)].en.Kind != wire.EntryZero {
		w.fail("the flushed write is lost")
	}
}
