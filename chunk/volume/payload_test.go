package volume

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// A driver is slow to send a write, and the client has got it back with an error and reused its buffer. The
// checksums must not vouch for the new contents.
func TestLateSendDoesNotChecksumAReusedBuffer(t *testing.T) {
	w := filled(t, 1, 4)
	var late, ended Out
	op := &Op{Kind: OpWrite, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}
	w.e.Step(w.now, &Submit{[]*Op{op}}, &late)
	if w.e.Step(w.now, &Fence{Why: "closed"}, &ended); len(ended.Done) != 1 {
		t.Fatalf("the engine has returned %d operations", len(ended.Done))
	}
	clear(op.Data)
	late.Prepare()
	if q := late.Sends[0].Req; q.Sums[0] == wire.BlockSum(q.Volume, q.Chunk, q.Layer, q.Block, q.Version, q.Data) {
		t.Error("a store would accept the later contents of the buffer")
	}
}

// A local store does not verify a lent write, so the loan must end before the client gets its buffer back.
func TestAbandonedWriteRecallsItsBuffer(t *testing.T) {
	for _, fenced := range []bool{false, true} {
		w := filled(t, 1, 4)
		w.e.replicas[0].local = true
		var late, next Out
		w.e.Step(w.now, &Submit{[]*Op{{Kind: OpWrite, Len: ids.BlockSize, Data: bytes.Repeat([]byte{99}, ids.BlockSize)}}}, &late)
		late.Prepare()
		var loan *wire.Loan
		for _, send := range late.Sends {
			if lent := send.Req.Loan != nil; lent != (send.Replica == 0) {
				t.Fatalf("replica %d: lent is %v", send.Replica, lent)
			} else if lent {
				loan = send.Req.Loan
			}
		}
		store := func() bool { return true }
		if !loan.Use(store) {
			t.Fatal("the store may not use the buffer")
		}
		if fenced {
			w.e.Step(w.now, &Fence{Why: "closed"}, &next)
		} else {
			j := w.e.inFlight.all()[0] // as if the local replica had been excluded, and the others had replied
			j.need &^= 1 << slices.Index(j.c.replicas, w.e.replicas[0])
			j.have, w.e.out = j.need, &next
			w.e.check(j)
		}
		if len(next.Done) != 1 || loan.Use(store) {
			t.Errorf("fenced %v: %d operations have ended, and the store may use the buffer: %v", fenced, len(next.Done), loan.Use(store))
		}
	}
}

// A local store that gets to a read after the engine has given up on it must not fill the client's buffer.
func TestAbandonedReadRecallsItsBuffer(t *testing.T) {
	for _, fenced := range []bool{false, true} {
		w := filled(t, 1, 4)
		w.e.replicas[0].local = true
		var late, next Out
		w.e.Step(w.now, &Submit{[]*Op{{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}}}, &late)
		send, fill := late.Sends[0], func() bool { return true }
		if send.Req.Into == nil || !send.Req.Loan.Use(fill) {
			t.Fatal("the store may not use the buffer")
		}
		if fenced {
			w.e.Step(w.now, &Fence{Why: "closed"}, &next)
		} else {
			w.e.Step(w.now, &Down{Replica: send.Replica, Gen: send.Gen}, &next)
		}
		if send.Req.Loan.Use(fill) {
			t.Errorf("fenced %v: the store may still use the buffer", fenced)
		}
	}
}
