package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// busyStore returns a store whose disk completes no write, and one write that waits for it. The store
// believes that the writes of other volumes fill its backlog.
func busyStore(t *testing.T, in *inbox) (*Store, *lateWritesBelow) {
	m := formatMem(t)
	late := &lateWritesBelow{Disk: m}
	s := open(t, late, testBoot)
	late.end = m.Size()
	for ver := ids.Version(1); len(s.waiting) == 0; ver++ {
		q := put(1, 0, 32, ver, 1)
		s.Submit([]*wire.Request{&q}, in)
	}
	s.waitingBytes += maxWaiting
	return s, late
}

func TestBusyStoreMakesWritesWait(t *testing.T) {
	s, late := busyStore(t, newInbox())
	q, last := put(2, 0, 32, 1, 1), &lastReply{}
	if s.Submit([]*wire.Request{&q}, last); last.r != nil {
		t.Errorf("the write was answered with %v", last.r.Err())
	}
	late.end = 0
	late.release()
	mustOK(t, last.r)
}

// A writer that reconnects sends its writes again, as often as it likes.
func TestBusyStoreDropsAbandonedWrites(t *testing.T) {
	in := newInbox()
	s, late := busyStore(t, in)
	waiting := s.waiting[0].q
	seal := wire.Request{Kind: wire.Seal, Volume: waiting.Volume, Epoch: waiting.Epoch, Count: 1}
	s.Submit([]*wire.Request{&seal}, newInbox())
	if len(s.waiting) > 0 || len(in.got) != 1 || in.got[0].Status != status.Unavailable {
		t.Errorf("%d requests still wait, and %d were answered", len(s.waiting), len(in.got))
	}
	late.end = 0
	late.release()
}
