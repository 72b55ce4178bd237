package volume

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// poolOriginReplies makes the stores reply to reads of origins in recycled buffers, as chunk/store does. It
// returns the first byte of each reply's buffer.
func poolOriginReplies(w *world) *[]*byte {
	var sent []*byte
	for _, s := range w.stores {
		s.tamper = func(q *wire.Request, r *wire.Reply) {
			if q.Kind == wire.Read && q.Flags&wire.FlagFrozen != 0 && len(r.Data) > 0 {
				r.Data, r.Pooled = append(buffers.Get(len(r.Data))[:0], r.Data...), true
				sent = append(sent, &r.Data[0])
			}
		}
	}
	return &sent
}

func TestCloneReadOfInheritedRangeIsNotCopied(t *testing.T) {
	_, w, want := cloned(t, 5)
	w.write(20, 9) // the clone has the chunk, but not the range
	w.until("written", w.idle)
	sent := poolOriginReplies(w)
	op := &Op{Kind: OpRead, Len: 16 * ids.BlockSize, Data: make([]byte, 16*ids.BlockSize), Exchange: true}
	w.do(op, w.ok("read"))
	w.until("read", func() bool { return w.done[op] == nil })
	if !bytes.Equal(op.Data, want[:op.Len]) {
		t.Fatal("the data is not the origin's")
	}
	if !op.Exchanged() || &op.Data[0] != (*sent)[len(*sent)-1] {
		t.Error("the client did not get the buffer of the origin's reply")
	}
}

// A recycled buffer holds the data of other volumes, which must not show in the blocks that nobody has written.
func TestCloneReadsRecycleBuffers(t *testing.T) {
	_, w, want := cloned(t, 5)
	w.write(20, 9)
	w.until("written", w.idle)
	own := &Op{Kind: OpRead, Off: 20 * ids.BlockSize, Len: ids.BlockSize, Data: want[20*ids.BlockSize : 21*ids.BlockSize]}
	w.do(own, w.ok("read"))
	w.until("read", func() bool { return w.done[own] == nil })
	sent := poolOriginReplies(w)
	for range 100 {
		b := buffers.Get(testChunk)
		copy(b, bytes.Repeat([]byte{0xdd}, testChunk))
		buffers.Put(b)
		w.reads(100, testSize-200, want)
	}
	distinct := map[*byte]bool{}
	for _, first := range *sent {
		distinct[first] = true
	}
	if len(distinct) > len(*sent)*3/4 { // under the race detector, pools drop buffers at random
		t.Errorf("%d replies took %d buffers", len(*sent), len(distinct))
	}
}
