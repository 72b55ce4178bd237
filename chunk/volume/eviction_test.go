package volume

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func (w *world) withSpares(n int) {
	for range n {
		w.spare, w.stores = append(w.spare, len(w.stores)), append(w.stores, newMemStore(len(w.stores)))
	}
}

// evict plans a move to the next spare store that is not a member yet.
func (w *world) evict(c *pb.Chunk, mv *pb.ChunkMove) bool {
	next := len(w.vol.Members)
	if !slices.Contains(w.spare, next) || slices.ContainsFunc(c.Filling, func(f *pb.Filling) bool { return bytes.Equal(f.Replaces, mv.From) }) {
		return false
	}
	id := w.stores[next].id[:]
	w.vol.Members = append(w.vol.Members, &pb.Member{Store: id, Incarnation: 1, Host: fmt.Sprint("host-", next+1), InSync: true})
	c.Filling = append(c.Filling, &pb.Filling{Store: id, Replaces: mv.From, Wish: true})
	return true
}

// writeNew writes a block that has no data yet, and returns the result and how long it took.
func (w *world) writeNew(block uint64) (got status.Kind, took time.Duration) {
	since := w.now
	w.do(&Op{Kind: OpWrite, Off: block * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}, func(k status.Kind) { got = k })
	w.until("answered", w.idle)
	return got, w.now - since
}

// All three replicas move while a write waits, and then again, which needs their first positions.
func TestWriteWaitsForMoveOffFullStores(t *testing.T) {
	for seed := range uint64(20) {
		w := filledUp(t, seed)
		for round := range uint64(2) {
			w.withSpares(3)
			w.write(5+round, 60)
			w.until("written", w.idle)
			if w.must(5+round, 60); len(w.metas) > 0 {
				w.fail("a store was excluded")
			}
			for i, s := range w.stores {
				if w.holds(0, i) == s.full {
					w.fail("store %d is full: %v", i, s.full)
				}
				s.full = true
			}
			w.must(0, 49)
			w.write(0, 49) // the replies tell that these stores are full too
			w.until("heard", w.idle)
		}
	}
}

func TestOnlyFullStoreIsReplacedInsteadOfExcluded(t *testing.T) {
	for seed := range uint64(20) {
		w := filledUp(t, seed)
		w.stores[0].full, w.stores[1].full, w.flaky = false, false, true
		w.withSpares(1)
		if got, _ := w.writeNew(5); got != status.OK || len(w.metas) > 0 || !w.holds(5, 3) {
			w.fail("the write was answered %v", got)
		}
	}
}

func TestWriteThatWaitsForSpaceIsNotOvertaken(t *testing.T) {
	for seed := range uint64(10) {
		w := filledUp(t, seed)
		w.hold = func(*MetaCall) bool { return true }
		write := func(val byte) {
			w.do(&Op{Kind: OpWrite, Off: 5 * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{val}, ids.BlockSize)}, func(status.Kind) {})
		}
		write(60)
		w.settleFor(time.Second)
		w.until("waiting", func() bool { return len(w.e.full.unsent) > 0 })
		w.heal()
		write(60) // resent
		write(61)
		if w.until("written", w.idle); w.stores[0].blocks[w.key(5)].data[0] != 61 {
			w.fail("the first write has replaced the last")
		}
	}
}

func TestMoveToFullStoreIsCancelled(t *testing.T) {
	w := filledUp(t, 1)
	w.withSpares(1)
	w.stores[3].full = true
	w.writeNew(5)
	w.until("cancelled", func() bool {
		return slices.ContainsFunc(w.moves, func(op *pb.MoveChunks) bool { return op.Moves[0].Step == pb.ChunkMove_CANCEL })
	})
}

// Only the leader knows whether a store can take the chunk.
func TestWriteToFullStoreWaitsForMetadata(t *testing.T) {
	for spares, want := range map[int]status.Kind{0: status.NoSpace, 3: status.OK} {
		w, got := filledUp(t, 1), status.Unknown
		w.withSpares(spares)
		var held []*MetaCall
		w.hold = func(m *MetaCall) bool { held = append(held, m); return true }
		w.do(&Op{Kind: OpWrite, Off: 5 * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}, func(k status.Kind) { got = k })
		w.settleFor(evictionLimit + time.Second)
		w.until("reported", func() bool { return w.idle() || w.e.Info().Why != "" })
		if w.idle() {
			w.fail("without metadata, the write was answered %v", got)
		}
		w.hold = nil
		for _, m := range held {
			w.toEngine(func() { w.meta(m) })
		}
		if w.until("answered", w.idle); got != want {
			w.fail("with %d spare stores, the write was answered %v", spares, got)
		}
	}
}

func TestWaitForMoveIsBounded(t *testing.T) {
	w := filledUp(t, 1)
	w.stores[0].full, w.stores[1].full = false, false
	w.withSpares(1)
	w.keep = target(wire.Install)
	if got, took := w.writeNew(5); got != status.OK || took >= evictionSpared+spacePatience {
		w.fail("with a move that hangs: %v after %v", got, took)
	}
}

// The refusals for two full stores come in separate commands, each slower than a refusal holds.
func TestSlowRefusalsAddUp(t *testing.T) {
	w, got := filledUp(t, 1), status.Unknown
	w.stores[0].full = false
	var held []*MetaCall
	w.hold = func(m *MetaCall) bool { held = append(held, m); return true }
	w.do(&Op{Kind: OpWrite, Off: 5 * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}, func(k status.Kind) { got = k })
	for range 10 {
		w.settleFor(3 * evictionRefused)
		for _, m := range held {
			w.toEngine(func() { w.meta(m) })
		}
		held = nil
	}
	if got != status.NoSpace {
		w.fail("the write was answered %v", got)
	}
}
