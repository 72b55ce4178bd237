package volume

import (
	"bytes"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const secondChunk = testChunk / ids.BlockSize // its first block

// waitsForDisk reports whether a request waits for the disk.
func waitsForDisk(q *wire.Request) bool {
	return q.Kind == wire.Flush && q.Flags&wire.FlagNoSync == 0 || (q.Kind == wire.Write || q.Kind == wire.Zero) && q.Flags&wire.FlagDurable != 0
}

// wide returns a volume with its first chunk on stores 0 to 2, and its second on stores 3 to 5.
func wide(t *testing.T) *world {
	w := newWorld(t, 1)
	w.addStores(6)
	w.copies = 3
	for i := range 2 {
		m := w.vol.Members[3*i:]
		w.chunks = append(w.chunks, &pb.Chunk{Index: uint32(i), Id: uint64(100 + i), Stores: [][]byte{m[0].Store, m[1].Store, m[2].Store}})
	}
	w.serving()
	w.roundTrips()
	return w
}

// roundTrips delivers all messages in waves, without letting time pass, and counts the round trips.
func (w *world) roundTrips() (n int) {
	for ; len(w.pending) > 0; n++ {
		wave := w.pending
		w.pending = nil
		for _, f := range wave {
			f()
		}
	}
	return n / 2
}

// commit4K writes a block and then flushes. It returns the round trips of both.
func (w *world) commit4K(block uint64, val byte) int {
	w.plainWrite(block, val)
	n := w.roundTrips()
	w.flush()
	n += w.roundTrips()
	w.wantDurable(block, val)
	return n
}

func (w *world) fuaWrite(block uint64, val byte) {
	w.do(&Op{Kind: OpWrite, FUA: true, Off: block * ids.BlockSize, Len: ids.BlockSize, Data: bytes.Repeat([]byte{val}, ids.BlockSize)}, w.ok("write"))
}

func (w *world) wantDurable(block uint64, val byte) {
	w.t.Helper()
	if !w.idle() {
		w.fail("a request is unanswered")
	}
	w.everywhere(block, &register{}, val, 0, true)
}

// committing returns a wide volume whose client has become known for its commits.
func committing(t *testing.T) *world {
	w := wide(t)
	for i := range byte(30) {
		w.commit4K(0, 1+i)
	}
	return w
}

// requests counts what each store receives while f runs.
func (w *world) requests(f func()) (n [6]int) {
	for _, s := range w.stores {
		s.log = nil
	}
	f()
	for i, s := range w.stores {
		n[i] = len(s.log)
	}
	return n
}

func TestCommitTakesOneRoundTrip(t *testing.T) {
	w, trips := committing(t), 0
	if n := w.requests(func() { trips = w.commit4K(1, 50) }); trips != 1 || n != [6]int{1, 1, 1} {
		t.Errorf("%d round trips, and the stores got %v requests", trips, n)
	}
	for range 6 {
		w.plainWrite(2, 51)
		w.roundTrips()
	}
	if !w.e.dirty() {
		t.Error("writes still wait for the disk, although the client has stopped flushing")
	}
}

// A store of release 1.2.0 does not sync a zeroing, and says so by its reply.
func TestZeroingWithFUATakesOneRoundTrip(t *testing.T) {
	for ignored, want := range map[bool]int{false: 1, true: 2} {
		w := wide(t)
		w.commit4K(0, 1)
		w.stores[2].ignoresSync = ignored
		w.do(&Op{Kind: OpZero, FUA: true, Len: 16 * ids.BlockSize}, w.ok("zeroing"))
		if trips := w.roundTrips(); trips != want {
			t.Errorf("%d round trips, want %d", trips, want)
		}
		w.wantDurable(0, 0)
	}
}

func TestWritesOfLongerTransactionsDoNotWaitForTheDisk(t *testing.T) {
	w := wide(t)
	for i := range byte(100) {
		w.plainWrite(1, 1+i)
		if w.roundTrips(); !w.e.dirty() {
			t.Fatalf("the first write of transaction %d was synced", i)
		}
		w.commit4K(2, 1+i)
	}
}

func TestFlushGoesToTheStoresWithUnflushedWrites(t *testing.T) {
	w := wide(t)
	w.commit4K(secondChunk, 1)
	if n := w.requests(func() { w.commit4K(0, 2) }); n != [6]int{2, 2, 2} {
		t.Errorf("the stores got %v requests", n)
	}
	w.plainWrite(secondChunk, 3)
	w.roundTrips()
	w.commit4K(0, 4)
	w.wantDurable(secondChunk, 3)
}

// A write with FUA makes earlier writes durable, with a second round trip only if they are on other stores.
func TestFUACoversEarlierWrites(t *testing.T) {
	for earlier, want := range map[uint64]int{1: 1, secondChunk: 2} {
		w := wide(t)
		w.plainWrite(earlier, 1)
		w.roundTrips()
		w.fuaWrite(0, 2)
		if got := w.roundTrips(); got != want {
			t.Errorf("after a write to block %d: %d round trips, want %d", earlier, got, want)
		}
		w.wantDurable(earlier, 1)
		w.wantDurable(0, 2)
	}
}

// A sync does not cover a write that the store accepted after it, even if that is acknowledged first.
func TestSyncDoesNotCoverALaterWrite(t *testing.T) {
	for _, start := range []func(*world){func(w *world) { w.fuaWrite(0, 2) }, func(w *world) { w.flush() }} {
		w := wide(t)
		w.plainWrite(0, 1)
		w.roundTrips()
		start(w)
		requests := w.pending
		w.pending = nil
		for _, f := range requests {
			f()
		}
		replies := w.pending
		w.pending = nil
		w.plainWrite(1, 3)
		w.roundTrips()
		w.pending = replies
		w.roundTrips()
		w.commit4K(secondChunk, 4)
		w.wantDurable(1, 3)
	}
}

// Only a reply that says so counts as durable.
func TestCommitOnAStoreThatIgnoresTheFlag(t *testing.T) {
	w := committing(t)
	w.stores[2].ignoresSync = true
	if trips := w.commit4K(0, 50); trips != 2 {
		t.Errorf("%d round trips, want one for the flush too", trips)
	}
}

func TestFlushOfASupersededWriterFails(t *testing.T) {
	for name, prepare := range map[string]func() *world{
		"after a durable write": func() *world { return committing(t) },
		"with one unflushed replica": func() *world {
			w := committing(t)
			w.stores[2].ignoresSync = true
			w.plainWrite(0, 50)
			w.roundTrips()
			return w
		},
	} {
		w, got := prepare(), status.OK
		w.e.leaseTill = w.now
		w.stores[0].epoch++ // the new writer has reached one replica of each chunk
		w.stores[3].epoch++
		w.do(&Op{Kind: OpFlush, stored: true}, func(k status.Kind) { got = k }) // an Op that was a write before
		if w.roundTrips(); got != status.Fenced {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestMembersLearnTheDurableVersion(t *testing.T) {
	for name, then := range map[string]func(*world){
		"idle":     func(w *world) { w.settleFor(2 * time.Second) },
		"detach":   func(w *world) { w.step(&Detach{}) },
		"handover": func(w *world) { w.step(&HandOver{Host: "host-2"}) },
	} {
		w := wide(t)
		w.commit4K(0, 1)
		then(w)
		w.roundTrips()
		for i, s := range w.stores {
			if last := ids.MakeVersion(w.e.epoch, w.e.counter); s.durableVersion != last {
				t.Errorf("%s: store %d knows %v instead of %v, so an attach would list blocks", name, i, s.durableVersion, last)
			}
		}
	}
}

func TestHungMemberWithoutWritesBlocksNeitherCommitNorDetach(t *testing.T) {
	w := wide(t)
	w.hang(4)
	w.hang(5)
	w.commit4K(0, 1)
	w.step(&Detach{})
	if w.settleFor(w.e.cfg.Stall / 4); w.e.State() != Ended {
		t.Errorf("the volume is %v", w.e.State())
	}
}

// A sync that has failed is not repeated, even if the store claims to have lost nothing.
func TestFailedDurableWriteCountsAsAFailedFlush(t *testing.T) {
	w := wide(t)
	w.plainWrite(1, 1)
	w.roundTrips()
	for _, s := range w.stores {
		s.tamper = func(_ *wire.Request, r *wire.Reply) { r.Status, s.tamper = status.IO, nil }
	}
	w.fuaWrite(0, 2)
	w.roundTrips()
	for i := range 3 {
		w.restart(i)
	}
	if w.roundTrips(); w.e.State() != Ended {
		t.Errorf("the volume is %v", w.e.State())
	}
}

// Stores of release 1.2.0 answer a zeroing with FUA before they sync.
func TestStoreThatSyncsAZeroingAloneIsNotSlow(t *testing.T) {
	w := wide(t)
	w.stores[1].ignoresSync, w.stores[2].ignoresSync = true, true
	x := withLatency(w, func(i int, q *wire.Request) time.Duration {
		if waitsForDisk(q) && (q.Kind == wire.Flush || i == 0) {
			return 200 * time.Millisecond
		}
		return 0
	})
	x.run(2*lagWindows*lagWindow, func() bool {
		if x.idle() {
			x.do(&Op{Kind: OpZero, FUA: true, Len: ids.BlockSize}, x.ok("zeroing"))
		}
		return true
	})
	if n := x.e.stats.Excluded; n > 0 {
		t.Errorf("%d exclusions", n)
	}
}

// The journal's durable writes sync two of the data's three stores, whose flushes then take no time.
func TestStoreThatSyncsAloneIsNotSlow(t *testing.T) {
	w := wide(t)
	copy(w.chunks[1].Stores[1:], w.chunks[0].Stores[1:])
	w.serving()
	x := withLatency(w, func(i int, q *wire.Request) time.Duration {
		if waitsForDisk(q) && (q.Kind == wire.Write || i == 0) {
			return 200 * time.Millisecond
		}
		return 0
	})
	journal := true
	x.run(2*lagWindows*lagWindow, func() bool {
		if !x.idle() {
			return true
		}
		if journal = !journal; journal {
			x.fuaWrite(secondChunk, 2)
		} else {
			x.plainWrite(0, 1)
		}
		return true
	})
	if n := x.e.stats.Excluded; n > 0 {
		t.Errorf("%d exclusions", n)
	}
}
