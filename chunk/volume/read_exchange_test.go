package volume

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// sentRead submits op as a host without a replica, and returns its only request with the store's reply, which is not delivered.
func (w *world) sentRead(op *Op) (Send, *Replies) {
	for _, r := range w.e.replicas {
		r.local = false
	}
	var out Out
	w.e.Step(w.now, &Submit{[]*Op{op}}, &out)
	return out.Sends[0], w.replyTo(out.Sends[0], *out.Sends[0].Req)
}

// replyTo answers s as if it had been q.
func (w *world) replyTo(s Send, q wire.Request) *Replies {
	rep := w.stores[s.Replica].do(&q)
	rep.Data, rep.Pooled, rep.Incarnation = bytes.Clone(rep.Data), true, 0 // as chunk/store replies
	return &Replies{Replica: s.Replica, Gen: s.Gen, Replies: []*wire.Reply{rep}}
}

func TestReadExchangesOnlyItsWholeResult(t *testing.T) {
	const block = ids.BlockSize
	for _, c := range []struct {
		name                  string
		off, n                uint64
		allowed, pooled, want bool
	}{
		{"whole blocks", block, 2 * block, true, true, true},
		{"a client that needs its own buffer", block, 2 * block, false, true, false},
		{"data that the store keeps", block, 2 * block, true, false, false},
		{"unaligned", block + 512, 2 * block, true, true, false},
	} {
		w := filled(t, 1, 4)
		own := make([]byte, c.n)
		op := &Op{Kind: OpRead, Off: c.off, Len: c.n, Data: own, Exchange: c.allowed}
		_, ev := w.sentRead(op)
		ev.Replies[0].Pooled = c.pooled
		want := bytes.Clone(ev.Replies[0].Data[c.off%block:][:c.n])
		var out Out
		w.e.Step(w.now, ev, &out)
		if len(out.Done) != 1 || out.Done[0].Status != status.OK || !bytes.Equal(op.Data, want) || op.Exchanged() != c.want || (&op.Data[0] != &own[0]) != c.want {
			t.Errorf("%s: done: %v; exchanged: %v; the data is right: %v", c.name, out.Done, op.Exchanged(), bytes.Equal(op.Data, want))
		}
	}
}

// A read that is split at a bad block assembles its parts in the client's buffer.
func TestSplitReadKeepsItsBuffer(t *testing.T) {
	w := filled(t, 1, 4)
	op := &Op{Kind: OpRead, Len: 2 * ids.BlockSize, Data: make([]byte, 2*ids.BlockSize), Exchange: true}
	_, ev := w.sentRead(op)
	want := bytes.Clone(ev.Replies[0].Data)
	ev.Replies[0].Data[0]++
	var split, out Out
	w.e.Step(w.now, ev, &split)
	for _, s := range split.Sends {
		w.e.Step(w.now, w.replyTo(s, *s.Req), &out)
	}
	if len(out.Done) != 1 || op.Exchanged() || !bytes.Equal(op.Data, want) {
		t.Errorf("done: %v; exchanged: %v; the data is right: %v", out.Done, op.Exchanged(), bytes.Equal(op.Data, want))
	}
}
