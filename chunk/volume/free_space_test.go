package volume

import (
	"bytes"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// filledUp returns a volume with four blocks on stores that have reported being full.
func filledUp(t *testing.T, seed uint64) *world {
	w := filled(t, seed, 4)
	for _, s := range w.stores {
		s.full, s.sudden = true, false
	}
	w.write(0, 49)
	w.flush()
	w.until("heard", w.idle)
	return w
}

// ends submits an operation and returns its status. The operation must finish without a noticeable
// delay in simulated time.
func (w *world) ends(op *Op) (got status.Kind) {
	w.t.Helper()
	since, over := w.now, false
	if op.Kind == OpWrite {
		op.Data = bytes.Repeat([]byte{99}, int(op.Len))
	}
	w.do(op, func(k status.Kind) { got, over = k, true })
	w.until("answered", func() bool { return over })
	if w.now-since > spaceRetry*2 {
		w.fail("an operation was answered %v after %v", got, w.now-since)
	}
	return got
}

// On full stores, existing blocks can be overwritten and trimmed, also partially. New blocks are
// refused at once, and nothing waits for space. Once space is freed, everything works again.
//
// Safeguard: findRoom.
func TestFullStoreAcceptsOverwrites(t *testing.T) {
	for seed := range uint64(50) {
		w := filledUp(t, seed)
		const b = ids.BlockSize
		for _, x := range []struct {
			what string
			op   Op
			want status.Kind
		}{
			{"a new block", Op{Kind: OpWrite, Off: 6 * b, Len: b}, status.NoSpace},
			{"a new block in a new chunk", Op{Kind: OpWrite, Off: testChunk + 6*b, Len: b}, status.NoSpace},
			{"an old block and a new one", Op{Kind: OpWrite, Off: 3 * b, Len: 2 * b}, status.NoSpace},
			{"old blocks", Op{Kind: OpWrite, Off: b, Len: 2 * b}, status.OK},
			{"old blocks, durably", Op{Kind: OpWrite, FUA: true, Off: 0, Len: 4 * b}, status.OK},
			{"a part of an old block", Op{Kind: OpWrite, Off: b + 512, Len: 512}, status.OK},
			{"a part of a new block", Op{Kind: OpWrite, Off: 7*b + 512, Len: 512}, status.NoSpace},
			{"zeros over a part of an old block", Op{Kind: OpZero, Off: 2*b + 512, Len: 512}, status.OK},
			{"zeros over a part of a new block", Op{Kind: OpZero, Off: 8*b + 512, Len: 2 * b}, status.OK},
			{"a trim", Op{Kind: OpTrim, Off: 3 * b, Len: b}, status.OK},
			{"a flush", Op{Kind: OpFlush}, status.OK},
			{"a trimmed block", Op{Kind: OpWrite, Off: 3 * b, Len: b}, status.NoSpace},
		} {
			if got := w.ends(&x.op); got != x.want {
				w.fail("%s: answered %v, want %v", x.what, got, x.want)
			}
		}
		if w.settleFor(2 * spacePatience); len(w.metas) != 0 || w.e.Info().Full != 0 {
			w.fail("all stores are full, and somebody was excluded or waits")
		}
		for _, s := range w.stores {
			s.full = false
		}
		if got := w.ends(&Op{Kind: OpWrite, Off: 6 * b, Len: b}); got != status.OK {
			w.fail("with room again a new block is answered %v", got)
		}
		w.until("idle", w.idle)
		w.same()
	}
}

// After a snapshot, the first overwrite of a block needs new space. It uses the reserve kept for
// that purpose until the stores are full.
//
// Safeguard: needs.
func TestFullStoreReserveForSnapshotOverwrites(t *testing.T) {
	const b = ids.BlockSize
	w := filled(t, 1, 4)
	e := w.e
	e.layers.top, e.layers.chain = 1, []ids.LayerID{0}
	for _, x := range []struct {
		what  string
		tight bool
		full  bool
		thick bool
		want  [3]status.Kind // a new block; a block of the snapshot; a block overwritten since
	}{
		{"room", false, false, false, [3]status.Kind{status.OK, status.OK, status.OK}},
		{"a tight store", true, false, false, [3]status.Kind{status.NoSpace, status.OK, status.OK}},
		{"a tight store, its space set aside", true, false, true, [3]status.Kind{status.OK, status.OK, status.OK}},
		{"a full store", false, true, true, [3]status.Kind{status.NoSpace, status.NoSpace, status.OK}},
	} {
		for _, s := range w.stores {
			s.tight, s.full = x.tight, x.full
			for k := range s.blocks {
				if k.layer == 1 {
					delete(s.blocks, k)
				}
			}
			s.blocks[blockKey{w.key(0).chunk, 1, 2}] = memBlock{en: wire.Entry{Kind: wire.EntryData, Layer: 1, Version: 1}, data: make([]byte, b)}
		}
		e.thick = x.thick
		w.ends(&Op{Kind: OpTrim, Off: 5 * b, Len: b})
		for i, off := range []uint64{6 * b, b, 2 * b} {
			if got := w.ends(&Op{Kind: OpWrite, Off: off, Len: b}); got != x.want[i] {
				t.Errorf("%s: write %d was answered %v, want %v", x.what, i, got, x.want[i])
			}
		}
	}
}

// The stores run out without warning, so the write that finds them full waits.
// Meanwhile existing blocks can be overwritten and new blocks are refused.
//
// Safeguards: isFull, notFull and retryFull.
func TestSuddenlyFullStore(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		for _, s := range w.stores {
			s.full, s.sudden = true, true
		}
		sent := w.write(5, 50)
		w.until("found full", func() bool { return len(w.e.full.jobs) > 0 })
		for i := range uint64(4) {
			if got := w.ends(&Op{Kind: OpWrite, Off: (i + 6) * ids.BlockSize, Len: ids.BlockSize}); got != status.NoSpace {
				w.fail("a new block was answered %v", got)
			}
			if got := w.ends(&Op{Kind: OpWrite, Off: i * ids.BlockSize, Len: ids.BlockSize}); got != status.OK {
				w.fail("an old block was answered %v", got)
			}
		}
		w.settleFor(2 * spacePatience)
		if in := w.e.Info(); w.done[sent] == nil || len(w.metas) != 0 || in.Full != 1 || len(in.FullOn) != 3 {
			w.fail("a write that was sent and no store has room for ended, or somebody was excluded")
		}
		for _, s := range w.stores {
			s.full = false
		}
		w.until("written", w.idle)
		if got := w.ends(&Op{Kind: OpWrite, Off: 6 * ids.BlockSize, Len: ids.BlockSize}); got != status.OK {
			w.fail("with room again a new block is answered %v", got)
		}
		w.same()
	}
}

// The only full store is excluded after a delay. It stays out while the others have space, and
// returns when it has space or they have none either.
//
// Safeguards: spaceChecked, retryFull and stillFull.
func TestFullStoreAloneIsExcluded(t *testing.T) {
	for seed := range uint64(50) {
		w := filled(t, seed, 4)
		w.stores[1].full = true
		w.write(2, 50)
		w.until("written over", w.idle)
		if len(w.metas) != 0 {
			w.fail("a store was excluded that has room for what was written")
		}
		w.write(5, 51)
		w.until("written", w.idle)
		if !w.stores[1].sudden && len(w.metas) == 0 {
			w.write(6, 51) // it could not have reported being full earlier
			w.until("written", w.idle)
		}
		if w.vol.Members[1].InSync {
			w.fail("written, with the full store in sync")
		}
		n := len(w.metas)
		w.settleFor(3 * joinBackoffMax)
		if len(w.metas) != n {
			w.fail("the full store came and went")
		}
		if w.stores[1].full = false; seed%2 == 0 && !w.stores[1].sudden {
			for _, s := range w.stores {
				s.tight = true
			}
			w.write(1, 52)
		}
		w.until("in sync", w.allInSync)
		w.until("idle", w.idle)
		w.same()
	}
}

// A replica that was offline resyncs even if its store is full by now. It had space for those
// writes, and losing a replica would cost more.
//
// Safeguard: joinCatchUp.
func TestFullStoreCanJoin(t *testing.T) {
	for seed := range uint64(6) { // seeds without sudden stores
		w := filled(t, seed, 4)
		w.fall(1)
		w.until("excluded", func() bool { return !w.vol.Members[1].InSync })
		w.write(5, 50)
		w.write(1, 51)
		w.until("written", w.idle)
		for _, s := range w.stores {
			s.full = true
		}
		w.fall(1)
		w.until("in sync", w.allInSync)
		w.same()
	}
}

// A store that is low on space is slow to say which of a write's blocks it has.
func TestWaitForSpaceCheckIsReported(t *testing.T) {
	w := filled(t, 1, 4)
	w.e.replicas[1].space.room = wire.RoomInPlace
	w.keep = func(i int, q *wire.Request) bool { return i == 1 && q.Kind == wire.Read }
	w.write(1, 9)
	w.until("the store is asked", func() bool { return len(w.kept) > 0 })
	w.e.now += reportWaitAfter
	if _, why := w.e.oldestWait(); !strings.Contains(why, w.e.replicas[1].name()) {
		t.Errorf("the wait is reported as %q", why)
	}
}
