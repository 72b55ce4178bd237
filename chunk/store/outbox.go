// This file collects what a critical section leaves to do, and does it once the lock is released.

package store

import (
	"reflect"
	"sync"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// caller is the sink of one call to Submit.
type caller struct {
	s    *Store
	sink wire.Sink
	same bool // the sink's type is comparable
}

// callerOf returns a caller for sink. The last one is usually right.
func (s *Store) callerOf(sink wire.Sink) *caller {
	c := s.lastCaller.Load()
	if c == nil || !c.same || c.sink != sink {
		c = &caller{s: s, sink: sink, same: reflect.TypeOf(sink).Comparable()}
		s.lastCaller.Store(c)
	}
	return c
}

// outbox collects the work to do once the lock is released.
type outbox struct {
	ops      []*disk.Op
	reads    []*read
	calls    []func() // work for the index and the compressor
	callers  []*caller
	replies  []*wire.Reply // replies[i] is for callers[i]
	keepOpen bool          // the open batch may stay open (partial_batch.go)
}

// outboxes spares the frequent paths their allocations.
var outboxes = sync.Pool{New: func() any { return new(outbox) }}

// recycle returns an outbox that has been run to outboxes.
func (o *outbox) recycle() {
	o.ops, o.reads, o.calls, o.keepOpen = emptied(o.ops), emptied(o.reads), nil, false
	outboxes.Put(o)
}

func emptied[T any](s []T) []T {
	clear(s)
	return s[:0]
}

func (o *outbox) reply(c *caller, r *wire.Reply) {
	if c == nil {
		return
	}
	o.callers = append(o.callers, c)
	o.replies = append(o.replies, r)
}

func (o *outbox) fail(c *caller, k wire.Kind, id uint64, err error) {
	o.reply(c, &wire.Reply{Kind: k, ID: id, Status: status.Of(err), Detail: err.Error()})
}

// unlock releases the lock and performs the work in the outbox.
func (s *Store) unlock(out *outbox) {
	s.sendFetches(out)
	must(len(s.idx.missed) == 0, "work that missed an index page was not parked")
	s.lastRoom.Store(uint32(s.room()))
	s.mu.Unlock()
	for _, op := range out.ops {
		if op.Kind != disk.Read && s.halted.Load() { // an earlier operation has failed
			op.Done(errHalted)
			continue
		}
		s.disk.Submit(op)
	}
	blocks := 0
	for _, r := range out.reads {
		n, answered := len(r.ents), len(out.replies)
		if s.startRead(r, out); len(out.replies) > answered {
			blocks += n
		}
		if blocks >= earlyBlocks {
			out.deliver(s)
			blocks = 0
		}
	}
	for _, call := range out.calls {
		call()
	}
	out.deliver(s)
}

// earlyBlocks that were found in memory are delivered before the other reads start. Their client then works
// meanwhile, on data that is still in the CPU's cache.
const earlyBlocks = 8

// errHalted fails operations that were queued for a disk that has since failed.
var errHalted = status.Errorf(status.IO, "the store has stopped")

// deliver sends the replies, batched by sink, each with the store's wire.Room flags.
func (o *outbox) deliver(s *Store) {
	if len(o.replies) == 0 {
		return
	}
	room := uint16(s.lastRoom.Load())
	for _, r := range o.replies {
		r.Flags |= room
	}
	for i := 0; i < len(o.replies); {
		j := i + 1
		for j < len(o.replies) && sameSink(o.callers[i], o.callers[j]) {
			j++
		}
		o.callers[i].sink.Replies(o.replies[i:j:j])
		i = j
	}
	o.callers, o.replies = emptied(o.callers), emptied(o.replies)
}

func sameSink(a, b *caller) bool {
	return a == b || a.same && b.same && a.sink == b.sink
}
