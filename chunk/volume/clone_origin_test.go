package volume

import (
	"bytes"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// cloned returns a volume with a snapshot, some of whose blocks were overwritten since, and a clone
// of that snapshot on separate stores. The origin's stores come last in the clone's world.
func cloned(t *testing.T, seed uint64) (origin, clone *world, shows []byte) {
	t.Helper()
	o := filled(t, seed, 12)
	o.write(testChunk/ids.BlockSize+3, 99) // in another chunk
	o.until("written", o.idle)
	cutOf(o, "gold")
	shows = make([]byte, testSize)
	for b := range uint64(testSize / ids.BlockSize) {
		if k := o.key(b); k.chunk != 0 {
			_, m := lookup(o.stores[0].blocks, k.chunk, k.block, 0, nil)
			copy(shows[b*ids.BlockSize:], m.data)
		}
	}
	o.write(1, 201) // the clone must not see these
	o.write(30, 202)
	o.until("written", o.idle)
	c := newWorld(t, seed)
	c.vol.Id, c.vol.Epoch = 2, o.vol.Epoch
	for i, s := range c.stores {
		s.id = ids.StoreID{byte(i + 51)}
		c.vol.Members[i].Store = s.id[:]
	}
	c.stores = append(c.stores, o.stores...)
	c.origins = func() []*pb.OriginState {
		return []*pb.OriginState{{Volume: o.known(), Layer: 0, SizeBytes: testSize, Chunks: o.chunks}}
	}
	c.vol.Origin = &pb.Origin{VolumeId: 1, SizeBytes: testSize}
	c.serving()
	return o, c, shows
}

// cutOf takes a snapshot of a world's volume.
func cutOf(w *world, name string) *pb.Layer {
	w.cuts = nil
	w.step(&Freeze{Volume: w.prepare(), Until: w.now + time.Hour})
	w.until("held", func() bool { return len(w.cuts) > 0 })
	w.step(&Release{w.cuts[0].Freeze})
	l := w.layer(uint32(w.cuts[0].Layer))
	l.State, l.Name, l.SizeBytes = pb.LayerState_LAYER_STATE_SNAPSHOT, name, testSize
	return l
}

// reads reads a range and compares it.
func (w *world) reads(off, n uint64, want []byte) {
	w.t.Helper()
	op := &Op{Kind: OpRead, Off: off, Len: n, Data: bytes.Repeat([]byte{0xee}, int(n))}
	w.do(op, w.ok("read"))
	w.until("read", func() bool { return w.done[op] == nil })
	if !bytes.Equal(op.Data, want[off:off+n]) {
		i := slices.IndexFunc(slices.Collect(func(yield func(int) bool) {
			for i := range op.Data {
				if !yield(i) {
					return
				}
			}
		}), func(i int) bool { return op.Data[i] != want[off+uint64(i)] })
		w.fail("byte %d reads %d, want %d", off+uint64(i), op.Data[i], want[off+uint64(i)])
	}
}

// A clone reads as its snapshot overlaid with its own full and partial writes, while stores of
// either volume fail, hang and return. After a flatten it reads the same without its origin.
func TestCloneOverlaysWritesOnSnapshot(t *testing.T) {
	seeds := uint64(60)
	if testing.Short() {
		seeds = 15
	}
	for seed := range seeds {
		_, w, want := cloned(t, seed)
		w.reads(0, testSize, want)
		for range 40 {
			off := w.rng.Uint64N(testSize/2/512) * 512
			n := 512 * (1 + w.rng.Uint64N(24))
			op := &Op{Kind: OpWrite, Off: off, Len: n}
			switch w.rng.IntN(5) {
			case 0:
				op.Kind = OpZero
				clear(want[off : off+n])
			case 1, 2:
				off, n = w.rng.Uint64N(testHot)*ids.BlockSize, ids.BlockSize*(1+w.rng.Uint64N(3))
				op.Off, op.Len = off, n
				fallthrough
			default:
				op.Data = bytes.Repeat([]byte{byte(1 + w.rng.IntN(200))}, int(n))
				copy(want[off:], op.Data)
			}
			w.do(op, w.ok("write"))
			switch i := w.rng.IntN(6); w.rng.IntN(8) {
			case 0:
				if i == 0 || i >= 3 && w.upOf(3) > 1 || !w.stores[i].up {
					w.fall(i)
				}
			case 1:
				if i >= 4 {
					w.hang(i)
				}
			}
			w.until("written", func() bool { return w.done[op] == nil })
			w.reads(w.rng.Uint64N(testHot/2)*ids.BlockSize, 8*ids.BlockSize, want)
			w.heal()
		}
		w.whole()
		w.reads(0, testSize, want)
		copied := w.do(&Op{Kind: OpCopy, Off: 0, Len: testSize}, w.ok("copy"))
		w.until("copied", func() bool { return w.done[copied] == nil })
		w.vol.Origin, w.origins = nil, nil
		w.step(&Refresh{Volume: w.known()})
		for i := 3; i < 6; i++ {
			w.stores[i].blocks = nil
		}
		w.reads(0, testSize, want)
	}
}

func (w *world) upOf(from int) (n int) {
	for _, s := range w.stores[from:] {
		if s.up && !s.hung {
			n++
		}
	}
	return n
}

// The origin's layers change under a clone: an older snapshot is deleted, merged and dropped, and a
// store returns with a new incarnation. The clone refreshes its origins and continues, and never
// trusts a store other than the one that was in sync.
func TestCloneFollowsOriginChanges(t *testing.T) {
	for seed := range uint64(20) {
		o, w, _ := cloned(t, seed)
		above := cutOf(o, "above") // layer 1, with the overwritten blocks
		o.write(2, 203)
		o.until("written", o.idle)
		want := make([]byte, testSize)
		for b := range uint64(testSize / ids.BlockSize) {
			if k := o.key(b); k.chunk != 0 {
				_, m := lookup(o.stores[0].blocks, k.chunk, k.block, ids.LayerID(above.Id), []ids.LayerID{0})
				copy(want[b*ids.BlockSize:], m.data)
			}
		}
		w.origins = func() []*pb.OriginState {
			return []*pb.OriginState{{Volume: o.known(), Layer: above.Id, SizeBytes: testSize, Chunks: o.chunks}}
		}
		w.step(&Origins{States: w.originStates()})
		w.reads(0, testSize, want)
		o.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
		o.step(&Refresh{Volume: o.known()})
		o.until("merged", func() bool { return o.layer(0) == nil })
		for i := range o.stores {
			o.tell(i)
		}
		w.reads(0, testSize, want)
		// One store lost its disk and returned empty under the same id, unknown to metadata. When
		// the others are replaced too, reads fail instead of inventing data.
		w.stores[3].incarnation, w.stores[3].blocks = 2, map[blockKey]memBlock{}
		w.reads(0, testSize, want)
		w.stores[4].incarnation, w.stores[5].incarnation = 2, 2
		op := w.do(&Op{Kind: OpRead, Off: 0, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, func(k status.Kind) {
			if k != status.IO {
				w.fail("read from other stores than were in sync: %v", k)
			}
		})
		w.until("refused", func() bool { return w.done[op] == nil })
	}
}

// A snapshot view needs no lease and refuses writes.
func TestSnapshotViewIsReadOnly(t *testing.T) {
	o, _, want := cloned(t, 3)
	w := newWorld(t, 3)
	w.stores, w.vol.Members = o.stores, nil
	w.lease = 1
	w.origins = func() []*pb.OriginState {
		return []*pb.OriginState{{Volume: o.known(), Layer: 0, SizeBytes: testSize, Chunks: o.chunks}}
	}
	e, err := New(w.now, Config{Host: "host-1", Volume: w.known(), Origins: w.originStates(), ReadOnly: true}, &w.out)
	if err != nil {
		t.Fatal(err)
	}
	w.e = e
	w.drain()
	w.reads(0, testSize, want)
	for _, k := range []OpKind{OpWrite, OpZero, OpTrim} {
		op := w.do(&Op{Kind: k, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, func(k status.Kind) {
			if k != status.Permission {
				w.fail("a write to a snapshot: %v", k)
			}
		})
		w.until("refused", func() bool { return w.done[op] == nil })
	}
	w.do(&Op{Kind: OpFlush}, w.ok("flush"))
	w.until("flushed", w.idle)
	if len(w.metas) > 0 {
		w.fail("%v", w.metas)
	}
}

// A replica of an origin's chunk moved away, was dropped, and partly reappeared through a late
// write or a backfill. Its missing blocks must not be read as holes, whatever the clone knew
// before. It is read again once metadata lists it again. While metadata is unavailable, replicas
// known to be complete are still read.
func TestCloneSkipsPartialOriginReplica(t *testing.T) {
	for seed := range uint64(20) {
		o, w, want := cloned(t, seed)
		w.reads(0, testSize, want)
		w.hold = func(m *MetaCall) bool {
			w.fail("metadata is asked %+v though every copy is known to be whole", m)
			return true
		}
		w.reads(0, testSize, want)
		w.hold = nil
		moved := o.chunks[0]
		all := slices.Clone(moved.Stores)
		moved.Stores = all[2:] // one of three; the clone is not told
		kept := map[*memStore]map[blockKey]memBlock{}
		for _, s := range o.stores {
			if bytes.Equal(s.id[:], all[2]) {
				continue
			}
			s.generations[ids.ChunkID(moved.Id)]++
			kept[s] = maps.Clone(s.blocks)
			n := 0
			maps.DeleteFunc(s.blocks, func(k blockKey, _ memBlock) bool {
				n++
				return k.chunk == ids.ChunkID(moved.Id) && (k.layer == 0 || n%2 == 0) // only top layer blocks remain, as after a late write
			})
		}
		w.reads(0, testSize, want)
		for s, blocks := range kept {
			s.blocks = blocks
		}
		moved.Stores = all[:2]
		w.step(&Origins{States: w.originStates()})
		w.reads(0, testSize, want)
	}
}

// The range that a clone's shrink cut off reads as zeros when the clone grows again, even if an
// outdated origin update arrives late. It is not copied into the clone either.
func TestCloneShrinkHidesOrigin(t *testing.T) {
	o, w, want := cloned(t, 7)
	o.until("settled", o.idle)
	late := w.originStates()
	if bytes.Equal(want[testChunk:], make([]byte, testSize-testChunk)) {
		t.Fatal("there is nothing to cut off")
	}
	w.reads(0, testSize, want)
	w.vol.SizeBytes, w.vol.Origin, w.vol.Revision = testChunk, &pb.Origin{VolumeId: 1, SizeBytes: testChunk}, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	w.vol.SizeBytes, w.vol.Revision = testSize, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	clear(want[testChunk:])
	w.reads(0, testSize, want)
	w.step(&Origins{States: late})
	w.reads(0, testSize, want)
	if got := w.e.OriginChunks(); len(got) != 1 || got[0] != 0 {
		t.Fatalf("chunks %v show something of the origin, and only the first may", got)
	}
}

// The read-back that follows a flatten is paced, and must not yield to the flatten's own requests.
func TestFlattenIsNoGuest(t *testing.T) {
	_, w, _ := cloned(t, 5)
	w.do(&Op{Kind: OpRead, Len: testSize, States: make([]byte, testSize/ids.BlockSize)}, w.ok("status"))
	w.until("described", w.idle)
	copied := w.do(&Op{Kind: OpCopy, Off: 0, Len: testSize}, w.ok("copy"))
	w.until("copied", func() bool { return w.done[copied] == nil })
	if n := w.e.pace.Piece(w.now, 256); n != 256 {
		t.Errorf("background work is limited to %d blocks at a time", n)
	}
}

// A read that is waiting for an origin continues in the clone when the clone is flattened.
func TestCloneReadContinuesAfterFlatten(t *testing.T) {
	_, w, want := cloned(t, 5)
	w.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Read && q.Flags&wire.FlagFrozen != 0 }
	op := &Op{Kind: OpRead, Off: 0, Len: testSize, Data: bytes.Repeat([]byte{0xee}, testSize)}
	w.do(op, w.ok("read"))
	w.until("it asks the origin", func() bool { return len(w.kept) > 0 })
	w.settleFor(time.Millisecond)
	w.keep = nil
	copied := w.do(&Op{Kind: OpCopy, Off: 0, Len: testSize}, w.ok("copy"))
	w.until("copied", func() bool { return w.done[copied] == nil })
	w.vol.Origin, w.origins = nil, nil
	w.step(&Refresh{Volume: w.known()})
	for i := 3; i < 6; i++ {
		w.fall(i)
	}
	w.until("read", func() bool { return w.done[op] == nil })
	if !bytes.Equal(op.Data, want) {
		w.fail("what was read is not what the clone shows")
	}
}

// The clone's own reply may be older than the flatten, so the holes in it are not zeros.
func TestCloneRereadsHolesReportedBeforeFlatten(t *testing.T) {
	for _, states := range [][]byte{nil, make([]byte, 1)} {
		_, w, want := cloned(t, 5)
		w.write(20, 9)
		w.until("at rest", func() bool { return w.idle() && len(w.pending) == 0 })
		op := &Op{Kind: OpRead, Off: ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize), States: states}
		w.do(op, w.ok("read"))
		w.pending[0]() // the store reads, and queues its reply
		late := w.pending[1]
		w.pending = nil
		copied := w.do(&Op{Kind: OpCopy, Off: 0, Len: testSize}, w.ok("copy"))
		w.until("copied", func() bool { return w.done[copied] == nil })
		w.vol.Origin, w.origins = nil, nil
		w.step(&Refresh{Volume: w.known()})
		late()
		w.until("read", func() bool { return w.done[op] == nil })
		if states == nil && !bytes.Equal(op.Data, want[ids.BlockSize:2*ids.BlockSize]) || states != nil && states[0] != BlockData {
			w.fail("the block reads %d, and has the state %v", op.Data[0], states)
		}
	}
}
