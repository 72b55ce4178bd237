package volume

import (
	"bytes"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// slowed returns a serving volume with the given QoS settings.
func slowed(t *testing.T, q *pb.Qos) *world {
	w := newWorld(t, 11)
	w.vol.Qos = q
	w.serving()
	return w
}

// Operations beyond the rate limit wait in order, and flushes bypass them. A detach drains the
// waiting operations, and the end of the epoch fails them.
func TestQoSLimitDelaysOperationsInOrder(t *testing.T) {
	w := slowed(t, &pb.Qos{IopsMax: 4})
	answers := map[*Op][]status.Kind{}
	var ops []*Op
	for i := range uint64(12) {
		op := &Op{Kind: OpRead, Off: i * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
		ops = append(ops, op)
		w.tally(op, answers)
	}
	done := func() (n int) {
		for i, op := range ops {
			if len(answers[op]) == 0 {
				for _, later := range ops[i:] {
					if len(answers[later]) > 0 {
						t.Fatal("one that came later was answered first")
					}
				}
				break
			}
			n++
		}
		return n
	}
	if n := done(); n != 4 { // the burst is one second's worth; reads of unwritten blocks complete at once
		t.Fatalf("%d operations passed at once, want 4", n)
	}
	flush := &Op{Kind: OpFlush}
	w.tally(flush, answers)
	w.until("a flush that does not wait for them", func() bool { return len(answers[flush]) == 1 })
	began := w.now
	w.until("all of them", func() bool { return done() == len(ops) })
	if took := w.now - began; took < 1700*time.Millisecond || took > 2500*time.Millisecond {
		t.Fatalf("8 operations, one of them on credit, at 4 a second took %v", took)
	}
	w.vol.Qos = nil // remove the limit
	w.step(&Refresh{Volume: w.known()})
	for i := range uint64(50) {
		op := &Op{Kind: OpRead, Off: i * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
		w.tally(op, answers)
		if len(answers[op]) != 1 {
			t.Fatal("an operation waits without a bound")
		}
	}
	w.step(&Share{IOPS: 1})
	for i := range uint64(5) {
		w.tally(&Op{Kind: OpRead, Off: i * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, answers)
	}
	w.step(&Detach{})
	w.until("the detach drains them", func() bool { return w.e.State() == Ended })
	for op, ks := range answers {
		if len(ks) != 1 || ks[0] != status.OK {
			t.Fatalf("%+v was answered %v", op, ks)
		}
	}

	w = slowed(t, &pb.Qos{BytesPerSecondMax: 64 << 10})
	answers = map[*Op][]status.Kind{}
	for i := range uint64(40) {
		w.tally(&Op{Kind: OpRead, Off: i * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, answers)
	}
	w.step(&Fence{Why: "the test"})
	ok, refused := 0, 0
	for op, ks := range answers {
		if len(ks) != 1 {
			t.Fatalf("%+v was answered %v", op, ks)
		}
		if ks[0] == status.OK {
			ok++
		} else {
			refused++
		}
	}
	if ok != 16 || refused != 24 {
		t.Fatalf("%d passed and %d were refused at the end, want 16 and 24", ok, refused)
	}
}

// A shrink limit refuses new operations beyond it, counts those still in flight, and lets tail
// reads through. The size follows the update with the newest revision. A cut chunk is dropped
// before the volume can grow over it.
func TestShrinkLimitAndCut(t *testing.T) {
	w := newWorld(t, 3)
	w.serving()
	last := uint64(testSize/ids.BlockSize - 1)
	w.write(0, 7)
	w.write(last, 9)
	w.until("two chunks", w.idle)
	if len(w.chunks) != 2 {
		t.Fatalf("%d chunks", len(w.chunks))
	}
	slow := &Op{Kind: OpWrite, Off: last * ids.BlockSize, Len: ids.BlockSize, Data: ones(ids.BlockSize)}
	answers := map[*Op][]status.Kind{}
	w.tally(slow, answers)
	w.step(&Limit{Bytes: testChunk})
	if w.e.Beyond(testChunk) != 1 {
		t.Fatal("the write beyond the limit is not seen")
	}
	late := &Op{Kind: OpWrite, Off: testChunk - ids.BlockSize, Len: 2 * ids.BlockSize, Data: ones(2 * ids.BlockSize)}
	w.tally(late, answers)
	if len(answers[late]) != 1 || answers[late][0] != status.Invalid {
		t.Fatalf("a write over the limit: %v", answers[late])
	}
	w.until("it is drained", func() bool { return w.e.Beyond(testChunk) == 0 })
	tail := &Op{Kind: OpRead, Tail: true, Off: last * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
	w.tally(tail, answers)
	w.until("the look at the tail", func() bool { return len(answers[tail]) == 1 })
	if answers[tail][0] != status.OK {
		t.Fatalf("the look at the tail: %v", answers[tail])
	}

	before := w.known()
	w.vol.SizeBytes, w.vol.ShrunkFrom, w.vol.Revision = testChunk, testSize, w.vol.Revision+1
	w.step(&Refresh{Volume: w.known()})
	w.step(&Refresh{Volume: before}) // comes late
	if w.e.Size() != testChunk {
		t.Fatalf("size %d after the shrink", w.e.Size())
	}
	var cut *pb.Chunk
	for i, c := range w.chunks {
		if c.Index > 0 {
			cut, w.chunks = c, append(w.chunks[:i:i], w.chunks[i+1:]...)
			break
		}
	}
	w.vol.ShrunkFrom, w.vol.Cuts, w.vol.CutUpto, w.vol.Revision = 0, 1, cut.Id, w.vol.Revision+1
	w.vol.SizeBytes = testSize // the shrink became final and the volume grew again, in one update
	w.step(&Refresh{Volume: w.known()})
	if w.e.Size() != testChunk {
		t.Fatal("the volume grew over a chunk that is cut")
	}
	w.step(&Refresh{Volume: w.known(), Map: MapOf(w.chunks)})
	if w.e.Size() != testSize || w.e.Cuts() != 1 || w.e.chunks.at(ids.ChunkIndex(cut.Index)) != nil {
		t.Fatalf("size %d, cuts %d, chunk %v", w.e.Size(), w.e.Cuts(), w.e.chunks.at(ids.ChunkIndex(cut.Index)))
	}
	again := &Op{Kind: OpRead, Off: last * ids.BlockSize, Len: ids.BlockSize, Data: []byte(strings.Repeat("x", ids.BlockSize))}
	w.tally(again, answers)
	w.until("a read of it", func() bool { return len(answers[again]) == 1 })
	if !bytes.Equal(again.Data, make([]byte, ids.BlockSize)) {
		t.Fatal("what was cut is read after growing again")
	}
}

func TestFlushCompletesAfterLastMemberIsReleased(t *testing.T) {
	w := newWorld(t, 3)
	w.serving()
	w.write(uint64(testSize/ids.BlockSize-1), 9)
	w.until("written", w.idle)
	w.vol.SizeBytes, w.vol.Cuts, w.vol.CutUpto, w.vol.Revision = testChunk, 1, w.chunks[0].Id, w.vol.Revision+1
	w.chunks, w.leaving[2] = nil, true
	w.step(&Refresh{Volume: w.known(), Map: MapOf(nil)})
	w.until("released", func() bool { return len(w.known().Members) == 0 && w.e.Info().Repairing == "" })
	if !w.e.dirty() {
		t.Fatal("the write was flushed before the release")
	}
	w.do(&Op{Kind: OpFlush}, w.ok("flush"))
	w.until("flushed", w.idle)
}

// Hazard: a store drops a chunk that a shrink removed permanently, and then joins a writer that
// does not know of the cut. The chunk would never be dropped again.
//
// Safeguard: unlessCut.
func TestJoinDoesNotRestoreCutChunk(t *testing.T) {
	for seed := range uint64(20) {
		w := filled(t, seed, 4)
		w.write(uint64(testSize/ids.BlockSize-1), 9)
		w.until("two chunks", w.idle)
		w.fall(2)
		w.write(0, 70)
		w.until("out of sync", func() bool { return w.idle() && !w.vol.Members[2].InSync })
		w.vol.SizeBytes, w.vol.ShrunkFrom, w.vol.Revision = testChunk, testSize, w.vol.Revision+1
		w.step(&Refresh{Volume: w.known()})

		cut := ids.ChunkID(w.chunks[1].Id)
		w.chunks = w.chunks[:1]
		w.vol.ShrunkFrom, w.vol.Cuts, w.vol.CutUpto, w.vol.Revision = 0, 1, uint64(cut), w.vol.Revision+1
		s := w.stores[2]
		s.dropped = map[ids.ChunkID]bool{cut: true}
		for _, m := range []map[blockKey]memBlock{s.blocks, s.durable} {
			maps.DeleteFunc(m, func(k blockKey, _ memBlock) bool { return k.chunk == cut })
		}
		w.fall(2)
		w.until("in sync", w.allInSync)
		if s.hasChunk(cut) {
			w.fail("the store has the chunk again")
		}
		w.fall(0)
		w.fall(1)
		w.must(0, 70)
	}
}

// An engine reports its usage to a Sharer. A Share takes effect at once, without the one-second
// burst of the volume's own limit.
func TestQoSClaimAndShare(t *testing.T) {
	w := slowed(t, &pb.Qos{IopsMin: 7, BytesPerSecondMin: 9})
	before := w.e.Claim()
	answers := map[*Op][]status.Kind{}
	read := func() {
		w.tally(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, answers)
	}
	answered := func() (n int) {
		for _, ks := range answers {
			n += len(ks)
		}
		return n
	}
	w.step(&Share{IOPS: 20})
	for range 10 {
		read()
	}
	c := w.e.Claim()
	if done := answered(); done != 2 || c.MinIOPS != 7 || c.MinBytes != 9 || c.Ops-before.Ops != 2 || c.Bytes-before.Bytes != 2*ids.BlockSize || c.Open != 8 {
		t.Fatalf("a tenth of a second of 20: %d done, claim %+v, before %+v", done, c, before)
	}
	w.step(&Share{})
	if c, done := w.e.Claim(), answered(); done != 10 || c.Open != 0 {
		t.Fatalf("without a share: %d done, claim %+v", done, c)
	}
}
