package volume

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// holdBack keeps the requests of one kind from a store, and returns their bytes so far.
func (w *world) holdBack(store int, kind wire.Kind) (bytes *int) {
	bytes = new(int)
	w.keep = func(i int, q *wire.Request) bool {
		if i != store || q.Kind != kind {
			return false
		}
		*bytes += int(q.Count) * ids.BlockSize
		return true
	}
	return bytes
}

// deliverAll delivers messages until there are none, while no time passes.
func (w *world) deliverAll() {
	for len(w.pending) > 0 {
		f := w.pending[0]
		w.pending = w.pending[1:]
		f()
	}
}

// flood submits operations on the whole first chunk, for more than a number of bytes.
func (w *world) flood(kind OpKind, total int) {
	data := bytes.Repeat([]byte{9}, testChunk)
	for range total/testChunk + 8 {
		w.do(&Op{Kind: kind, Len: testChunk, Data: data}, w.ok("flood"))
	}
	w.deliverAll()
}

func TestWritesBeyondTheWindowWaitInOrder(t *testing.T) {
	w := filled(t, 1, 1)
	sent := w.holdBack(1, wire.Write)
	if w.flood(OpWrite, WriteWindow); *sent != WriteWindow {
		t.Errorf("%d bytes are in flight", *sent)
	}
	w.do(&Op{Kind: OpWrite, Len: ids.BlockSize, Data: bytes.Repeat([]byte{7}, ids.BlockSize)}, w.ok("write"))
	w.release()
	w.deliverAll()
	w.must(0, 7)
}

func TestTrimsAndReadsPassAFullWindow(t *testing.T) {
	w := filled(t, 1, 1)
	w.write(lastBlock, 5)
	w.until("written", w.idle)
	w.holdBack(1, wire.Write)
	w.flood(OpWrite, WriteWindow)
	read, trim := w.read(lastBlock), w.do(&Op{Kind: OpTrim, Off: (lastBlock - 1) * ids.BlockSize, Len: ids.BlockSize}, w.ok("trim"))
	if w.deliverAll(); w.done[read] != nil || w.done[trim] != nil {
		t.Error("they wait for the writes")
	}
}

func TestReadsBeyondTheWindowWaitAndEndWithTheEpoch(t *testing.T) {
	w := filled(t, 1, 1)
	sent := w.holdBack(0, wire.Read)
	if w.flood(OpRead, ReadWindow); *sent != ReadWindow {
		t.Errorf("%d bytes are in flight", *sent)
	}
	w.kept[0]()
	if w.deliverAll(); *sent != ReadWindow+testChunk {
		t.Errorf("%d bytes were requested after one reply", *sent)
	}
	if w.step(&Fence{}); !w.idle() {
		t.Errorf("%d reads were not completed", len(w.done))
	}
}

// floodedJoiner returns a world whose third store is joining, and has not answered a full window of writes.
func floodedJoiner(t *testing.T) *world {
	w := filled(t, 1, 1)
	w.fall(2)
	w.write(0, 2)
	w.until("excluded", func() bool { return w.idle() && !w.e.replicas[2].inSync })
	sent := 0
	w.keep = func(i int, q *wire.Request) bool {
		if i == 2 && q.Kind == wire.Write {
			sent += len(q.Data)
		}
		return i == 2 && q.Kind != wire.Seal && q.Kind != wire.Layers && q.Kind != wire.Ping
	}
	w.fall(2)
	w.until("joining", w.e.replicas[2].writable)
	if w.flood(OpWrite, ReplicaWindow); sent != ReplicaWindow || w.e.replicas[2].required() {
		t.Errorf("the joiner was sent %d bytes, and is required: %v", sent, w.e.replicas[2].required())
	}
	return w
}

func TestSlowJoinerMakesWritesWait(t *testing.T) {
	w := floodedJoiner(t)
	w.until("the join is given up", w.idle)
}

func TestJoinerThatTricklesIsGivenUp(t *testing.T) {
	w := floodedJoiner(t)
	jn := w.e.replicas[2].join
	for began := w.now; w.e.replicas[2].join == jn; w.settleFor(w.e.cfg.Stall / 2) {
		if w.now-began > 2*reportWaitAfter {
			t.Fatalf("it has held up writes for %v", w.now-began)
		}
		keep := w.keep
		w.keep = nil
		w.kept[0]()
		w.keep, w.kept = keep, w.kept[1:]
		w.do(&Op{Kind: OpWrite, Len: testChunk, Data: bytes.Repeat([]byte{3}, testChunk)}, w.ok("write"))
	}
	w.until("the writes end", w.idle)
}

func TestOnlyAStoreThatRefusesCountsAsFull(t *testing.T) {
	w := filled(t, 1, 1)
	w.stores[0].full, w.stores[0].sudden = true, true
	w.holdBack(1, wire.Write)
	w.write(1, 5)
	if w.deliverAll(); !slices.Equal(w.e.Info().FullOn, []string{"host-1"}) {
		t.Errorf("full: %v", w.e.Info().FullOn)
	}
}

func TestWaitingWritesToOneBlockTakeLinearMemory(t *testing.T) {
	const n = 400
	w := filled(t, 1, 1)
	w.holdBack(1, wire.Write)
	w.flood(OpWrite, WriteWindow)
	ops := make([]*Op, n)
	for i := range ops {
		ops[i] = &Op{Kind: OpWrite, Len: ids.BlockSize, Data: bytes.Repeat([]byte{byte(1 + i/4)}, ids.BlockSize)}
	}
	w.step(&Submit{ops})
	waiters := 0
	for _, j := range w.e.chunks.at(0).jobs {
		waiters += len(j.waiters)
	}
	if waiters > 50*n {
		t.Errorf("%d writes make %d waiters", n, waiters)
	}
	w.release()
	w.deliverAll()
	w.must(0, n/4)
}
