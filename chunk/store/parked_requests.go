package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file parks requests that wait for index pages. A guest's reads, writes, trims and flushes may
// overtake a request that has started, as they overtake writes that wait for space. Every other request
// starts when the volume's earlier ones have ended, and nothing overtakes it until then. A writer relies
// on that order: a merge must not change what an earlier digest shows, and a flush covers an earlier
// list of layers.

// parked is a request in the queue of its volume. Those that have not started are at its end.
type parked struct {
	*held
	started, done bool
	granted       bool // it has already waited for its share of the disk
	scan          layerScan
}

func overtakes(k wire.Kind) bool {
	return k == wire.Read || k == wire.Write || k == wire.Zero || k == wire.Flush || k == wire.Ping
}

// serve handles a validated request, or parks it. An error stops the store, and the request is then
// not answered.
func (s *Store) serve(c *caller, q *wire.Request, out *outbox) error {
	queue := s.parked[q.Volume]
	starts := len(queue) == 0 || overtakes(q.Kind) && queue[len(queue)-1].started
	if starts {
		if err := s.handle(c, q, out); err != errMiss {
			return err
		}
	}
	p := &parked{held: s.keep(c, q), started: starts, granted: s.fair.granted}
	if s.parked[q.Volume] = append(queue, p); starts {
		s.awaitParked(p)
	}
	return nil
}

// awaitParked handles p again once the pages that it has missed are there.
func (s *Store) awaitParked(p *parked) {
	s.await(func(out *outbox) error {
		if s.runParked(p, out); !p.done {
			return errMiss
		}
		s.advanceParked(p.q.Volume, out)
		return nil
	})
}

// runParked handles p, and marks it as done unless it misses pages.
func (s *Store) runParked(p *parked, out *outbox) {
	s.waitingBytes -= p.bytes()
	defer func(was bool) { s.fair.granted = was }(s.fair.granted)
	s.fair.granted, s.scanning = p.granted, &p.scan
	defer func() { s.scanning = nil }()
	err := s.refusal()
	if err == nil {
		if err = s.handle(p.c, &p.q, out); err == errMiss {
			s.waitingBytes += p.bytes()
			return
		} else if err != nil {
			s.fail(err, out)
		}
	}
	if p.done = true; err != nil {
		out.fail(p.c, p.q.Kind, p.q.ID, err)
	}
}

// advanceParked starts the requests of a volume whose turn has come.
func (s *Store) advanceParked(id ids.VolumeID, out *outbox) {
	all := s.parked[id]
	queue, blocked := all[:0], false
	for _, p := range all {
		blocked = blocked || !p.started && !overtakes(p.q.Kind) && len(queue) > 0
		if !p.started && !blocked {
			p.started = true
			if s.runParked(p, out); !p.done {
				s.awaitParked(p)
			}
		}
		if !p.done {
			queue = append(queue, p)
		}
	}
	clear(all[len(queue):])
	if s.parked[id] = queue; len(queue) == 0 {
		delete(s.parked, id)
	}
}

// wantForChange names the pages that a Write, Zero or Install needs, and returns errMiss if one is
// evicted.
func (s *Store) wantForChange(q *wire.Request) error {
	if !s.idx.mayMiss() {
		return nil
	}
	switch c := s.chunkOf(q.Volume, q.Chunk, q.Layer); {
	case q.Kind == wire.Install:
		for i := range q.Entries {
			e := &q.Entries[i]
			if i == 0 || e.More > 0 || e.Layer != q.Entries[i-1].Layer || e.Block/pageBlocks != q.Entries[i-1].Block/pageBlocks {
				s.idx.want(s.chunkOf(q.Volume, q.Chunk, e.Layer), e.Block, e.Blocks())
			}
		}
	case q.Kind == wire.Zero, q.Kind == wire.Write && s.needsRoomToGrow():
		s.idx.want(c, q.Block, q.Count)
	case q.Kind == wire.Write && c != nil:
		s.idx.wantForWrite(c, q)
	}
	return s.idx.miss()
}
