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

const (
	longest  = 1<<32 - 1 // of NBD
	sixParts = 6 << 20
)

func roomy(t *testing.T) *world {
	w := newWorld(t, 1)
	w.vol.SizeBytes = 5 << 30
	w.serving()
	return w
}

func (w *world) put(off uint64, val byte) *Op {
	return w.do(&Op{Kind: OpWrite, Off: off, Len: ids.BlockSize, Data: bytes.Repeat([]byte{val}, ids.BlockSize)}, w.ok("write"))
}

func TestPreallocationsLeaveRoomForOtherWrites(t *testing.T) {
	w, sent := roomy(t), 0
	w.keep = func(i int, q *wire.Request) bool {
		if i == 1 && q.Kind == wire.Write && q.Count > 1 {
			sent += len(q.Data)
			return true
		}
		return false
	}
	for i := range uint64(16) {
		w.do(&Op{Kind: OpZero, Allocate: true, Off: (15 - i) << 24, Len: longest}, w.ok("preallocation"))
	}
	small := w.put(5<<30-ids.BlockSize, 1)
	if w.deliverAll(); sent != AllocateWindow || w.done[small] != nil {
		t.Errorf("%d bytes of zeros are in flight, and the small write waits: %v", sent, w.done[small] != nil)
	}
	w.put(1<<30, 2)
	if w.step(&Fence{}); !w.idle() {
		t.Errorf("the end of the epoch has left %d operations", len(w.done))
	}
}

func TestPreallocationYieldsToOtherRequests(t *testing.T) {
	for others, want := range []int{4 << 20, 2 << 20} {
		w := roomy(t)
		w.holdBack(1, wire.Write)
		w.do(&Op{Kind: OpZero, Allocate: true, Len: longest}, w.ok("preallocation"))
		if w.deliverAll(); others > 0 {
			w.read(0)
		}
		w.pending, w.kept = append(w.pending, w.kept...), nil
		sent := w.holdBack(2, wire.Write)
		if w.deliverAll(); *sent != want {
			t.Errorf("beside %d requests, %d bytes are in flight", others, *sent)
		}
	}
}

func TestWriteIsNotOverwrittenByEarlierPreallocation(t *testing.T) {
	w := roomy(t)
	w.do(&Op{Kind: OpZero, Allocate: true, Len: sixParts}, w.ok("preallocation"))
	w.put(sixParts-ids.BlockSize, 7)
	w.deliverAll()
	if w.must(sixParts/ids.BlockSize-1, 7); w.storedBlocks() != sixParts/ids.BlockSize {
		t.Errorf("%d blocks are stored", w.storedBlocks())
	}
}

func TestLongTrimWithFUAIsDurable(t *testing.T) {
	w := roomy(t)
	w.put(longest+1-2*ids.BlockSize, 1)
	w.until("written", w.idle)
	if k := w.ends(&Op{Kind: OpTrim, FUA: true, Off: 1, Len: longest - 1}); k != status.OK || w.storedBlocks() != 0 || !w.e.clean() {
		t.Errorf("%v, with %d blocks left; durable: %v", k, w.storedBlocks(), w.e.clean())
	}
}

func TestPreallocationThatCannotFinish(t *testing.T) {
	w := roomy(t)
	if k := w.ends(&Op{Kind: OpZero, Allocate: true, Off: 2 << 30, Len: longest}); k != status.Invalid || len(w.chunks) > 0 {
		t.Errorf("beyond the end: %v, with %d chunks", k, len(w.chunks))
	}
	w.put(0, 1)
	w.until("written", w.idle)
	for _, s := range w.stores {
		s.full = true
	}
	w.put(0, 2)
	w.until("overwritten", w.idle)
	w.hold = func(*MetaCall) bool { return len(w.chunks) > 64 }
	var got status.Kind
	w.do(&Op{Kind: OpZero, Allocate: true, Len: longest}, func(k status.Kind) { got = k })
	if w.until("refused", w.idle); got != status.NoSpace {
		t.Errorf("on full stores: %v", got)
	}
}

func TestPreallocationIsThrottled(t *testing.T) {
	w := roomy(t)
	w.vol.Qos = &pb.Qos{BytesPerSecondMax: 2 << 20, BurstMs: 1}
	w.step(&Refresh{Volume: w.known()})
	began := w.now
	w.do(&Op{Kind: OpZero, Allocate: true, Len: sixParts}, w.ok("preallocation"))
	if w.until("written", w.idle); w.now-began < 2*time.Second {
		t.Errorf("it took %v", w.now-began)
	}
}

// The snapshot does not wait for the preallocation. The detach does, also for the parts that the freeze has held.
func TestPreallocationMeetsFreezeAndDetach(t *testing.T) {
	w := roomy(t)
	got := status.Internal
	w.do(&Op{Kind: OpZero, Allocate: true, Len: sixParts}, func(k status.Kind) { got = k })
	w.until("begun", func() bool { return w.e.openJobs > 0 })
	w.step(&Freeze{Volume: w.prepare(), Until: w.now + time.Hour})
	if w.deliverAll(); len(w.cuts) != 1 || w.cuts[0].State != FreezeHeld || w.idle() {
		w.fail("the freeze reports %+v", w.cuts)
	}
	w.step(&Detach{})
	if w.until("detached", func() bool { return w.e.State() == Ended }); got != status.OK {
		t.Errorf("the preallocation: %v", got)
	}
}

func TestCanceledHandoverKeepsHeldWriteBeforePreallocation(t *testing.T) {
	w := roomy(t)
	w.step(&Freeze{Volume: w.prepare(), Until: w.now + time.Hour})
	w.put(0, 7)
	w.do(&Op{Kind: OpZero, Allocate: true, Len: ids.BlockSize}, w.ok("preallocation"))
	w.hold = func(c *MetaCall) bool { return c.HandOver != nil }
	w.step(&HandOver{Host: "host-2"})
	w.until("begun", func() bool { return w.e.openJobs > 0 })
	w.step(&HandOver{})
	w.until("written", w.idle)
	w.must(0, 0)
}
