package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// Verify vouches only for the blocks that a reply names, so Step must still refuse other blocks than the requested ones.
func TestVerifyPassesNoWrongData(t *testing.T) {
	for _, c := range []struct {
		name             string
		ask              func(*wire.Request)
		change           func(*wire.Reply)
		intact, accepted bool
	}{
		{name: "the right block", intact: true, accepted: true},
		{name: "a client's buffer", change: func(r *wire.Reply) { r.Pooled = false }, accepted: true},
		{name: "damaged data", change: func(r *wire.Reply) { r.Data[7]++ }},
		{name: "no data", change: func(r *wire.Reply) { r.Data = nil }},
		{name: "poison", change: func(r *wire.Reply) { r.Entries[0].Kind = wire.EntryPoison }},
		{name: "another block", ask: func(q *wire.Request) { q.Block++ }, intact: true},
		{name: "another chunk", change: func(r *wire.Reply) { r.Entries[0].Chunk++ }, intact: true},
		{name: "another layer", change: func(r *wire.Reply) { r.Entries[0].Layer++ }, intact: true},
	} {
		w := filled(t, 1, 4)
		s, ev := w.sentRead(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)})
		if q := *s.Req; c.ask != nil {
			c.ask(&q)
			ev = w.replyTo(s, q)
		}
		rep := ev.Replies[0]
		if c.change != nil {
			c.change(rep)
		}
		if en := &rep.Entries[0]; c.intact {
			en.Sum = wire.BlockSum(w.e.volume, en.Chunk, en.Layer, en.Block, en.Version, rep.Data)
		}
		w.e.Verify(ev)
		intact := len(ev.intact) == 1
		var out Out
		if w.e.Step(w.now, ev, &out); intact != c.intact || (len(out.Done) == 1) != c.accepted {
			t.Errorf("%s: intact: %v; done: %v", c.name, intact, out.Done)
		}
	}
}
