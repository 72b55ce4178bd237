package store

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

type onReplies func([]*wire.Reply)

func (f onReplies) Replies(rs []*wire.Reply) { f(rs) }

// The reply does not wait for the index, yet a read or a kill right after it finds the write.
func TestSmallWriteIsAnsweredBeforeItIsIndexed(t *testing.T) {
	m, want := newMachine(t, 64), model{}
	s := m.open(t)
	writeBlocks(t, s, want, 0, 2, 100)
	version, answered := ids.MakeVersion(1, 500), false
	want[blockID{1, 2}] = state{wire.EntryData, version, 500}
	s.Submit([]*wire.Request{new(put(1, 2, 1, version, 500))}, onReplies(func(rs []*wire.Reply) {
		answered = true
		if mustOK(t, rs[0]); s.live != 2 {
			t.Errorf("the index has %d blocks at the reply, and had 2 before", s.live)
		}
		verify(t, m.killed().open(t), want, 0, "killed at the reply")
		if !bytes.Equal(mustOK(t, ask(s, readOf(1, 2, 1, 0))).Data, blockOf(500)) {
			t.Error("a read after the reply lacks the write")
		}
	}))
	if !answered || s.live != 3 {
		t.Fatalf("answered: %v; the index has %d blocks", answered, s.live)
	}
}

// Within one Submit, each request sees the writes before it.
func TestLateRecordsDecideLaterRequests(t *testing.T) {
	s := newMachine(t, 64).open(t)
	newer, older := put(1, 0, 1, ids.MakeVersion(1, 9), 9), put(1, 0, 1, ids.MakeVersion(1, 8), 8)
	var got replyBatches
	s.Submit([]*wire.Request{&newer, &older, new(put(1, 1, 1, ids.MakeVersion(1, 10), 10)), new(readOf(1, 1, 1, 0))}, &got)
	for _, rs := range got {
		for _, r := range rs {
			if mustOK(t, r).Kind == wire.Read && !bytes.Equal(r.Data, blockOf(10)) {
				t.Error("a read lacks the write before it")
			}
		}
	}
	if !bytes.Equal(mustOK(t, ask(s, readOf(1, 0, 1, 0))).Data, blockOf(9)) {
		t.Error("an older write has replaced a newer one")
	}
}

func TestLateRecordsDoNotOverfillAStore(t *testing.T) {
	s := newMachine(t, 256).open(t)
	const left = 3
	for b := ids.Block(0); s.live+left < s.dataLimit(); b++ {
		mustOK(t, ask(s, put(1, b, 1, ids.MakeVersion(1, 1+uint64(b)), 1)))
	}
	var batch []*wire.Request
	for b := range ids.Block(2 * left) {
		batch = append(batch, new(put(2, b, 1, ids.MakeVersion(2, 1+uint64(b)), 1)))
	}
	refused := 0
	s.Submit(batch, onReplies(func(rs []*wire.Reply) {
		for _, r := range rs {
			if r.Status == status.NoSpace {
				refused++
			}
		}
	}))
	if refused != left || s.live != s.dataLimit() {
		t.Errorf("%d writes were refused, and the store has %d of %d blocks", refused, s.live, s.dataLimit())
	}
}
