package store

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file manages free space under the store. A store file may be thin, and other data may fill
// its file system. A write that failed for lack of space would stop the store, so the store never
// issues one: a segment joins the free list only once the disk has allocated all of it, and enough
// such segments are kept to back every reserve. When the disk cannot allocate more, the store is
// starved. It then rejects data as if it were full, but accepts tombstones and drops, and reuses
// the segments that they free without deallocating them.

// stock returns the number of free segments to keep allocated.
func (s *Store) stock() int { return max(s.neededStock(), s.savedStock()) }

// neededStock covers the reserves, the largest request and a few segments to open meanwhile. It is also at least a
// sixth of the segments in use, so that existing data can be overwritten when the disk cannot allocate more.
func (s *Store) neededStock() int {
	return max(s.least(), (len(s.segs)-len(s.free)-len(s.unallocated))/6)
}

func (s *Store) least() int {
	usable := s.super.segBlocks - s.headBlocks() - 1
	return reserveWrites + 2 + int((wire.MaxIO+usable-1)/usable)
}

// overwriteReserve returns the last part of the capacity, which new blocks may not fill: a
// twentieth, or on a small store the amount that a writer may have in flight.
func (s *Store) overwriteReserve() uint64 {
	return max(s.capacity/20, min(64<<20/blockBytes, s.capacity/4))
}

// freeSegments counts the segments that are available, whether or not they are allocated yet.
func (s *Store) freeSegments() int {
	if s.starved {
		return len(s.free)
	}
	return len(s.free) + len(s.unallocated)
}

// stocked reports whether enough free segments are allocated. The stock is exceeded while requests
// are waiting, because an Install may need more. The excess is bounded, because they may be waiting
// for a slow disk and not for space.
func (s *Store) stocked() bool {
	if s.ample > 0 && len(s.free) >= s.ample && len(s.waiting) == 0 {
		return true
	}
	want := s.stock()
	if len(s.waiting) > 0 {
		want += int(maxWaiting / offset(s.super.segBlocks))
	}
	if len(s.free) < want {
		return false
	}
	s.ample = len(s.free)
	return true
}

// restock allocates one more segment, one at a time.
func (s *Store) restock(out *outbox) {
	if s.allocating || s.starved && !s.probe && s.untried == 0 || s.closed || s.failed != nil || len(s.unallocated) == 0 || s.stocked() {
		return
	}
	g := s.unallocated[0]
	s.unallocated = s.unallocated[1:]
	s.allocating, s.probe, s.untried = true, false, max(s.untried-1, 0)
	op := s.allocateOp(g)
	op.Done = func(err error) { s.allocated(g, err) }
	out.ops = append(out.ops, op)
}

func (s *Store) allocateOp(g *segment) *disk.Op {
	return &disk.Op{Kind: disk.Allocate, Off: offset(s.base(g)), Len: offset(s.super.segBlocks)}
}

// allocated completes an allocation started by restock.
func (s *Store) allocated(g *segment, err error) {
	var out outbox
	s.mu.Lock()
	s.allocating = false
	switch {
	case err == nil:
		s.free = append(s.free, g)
		s.starved = s.starved && s.untried > 0 // this segment may have been allocated already
		s.compact.blocked = false
	case status.Of(err) == status.NoSpace:
		s.unallocated = append(s.unallocated, g)
		s.starved = true // retried on the next tick
	default:
		s.unallocated = append(s.unallocated, g)
		s.fail(status.Errorf(status.IO, "allocate space on the disk: %w", err), &out)
	}
	s.proceed(&out)
	s.unlock(&out)
}

// allocateFree allocates up to n free segments when the store opens. It returns NoSpace only if it
// cannot allocate any.
func (s *Store) allocateFree(n int) error {
	var unallocated []*segment // failed ones go after those not yet tried
	var full error
	s.untried = 0
	for i, g := range s.unallocated {
		if len(s.free) >= n {
			s.untried = len(s.unallocated) - i
			unallocated = slices.Concat(s.unallocated[i:], unallocated)
			break
		}
		switch err := disk.AllocateAt(s.disk, offset(s.base(g)), offset(s.super.segBlocks)); {
		case err == nil:
			s.free = append(s.free, g)
		case status.Of(err) == status.NoSpace:
			full = err
			unallocated = append(unallocated, g)
		default:
			return status.Errorf(status.IO, "allocate space on the disk: %w", err)
		}
	}
	s.unallocated = unallocated
	if len(s.free) == 0 && full != nil {
		return status.Errorf(status.NoSpace, "the store cannot be opened: %w", full)
	}
	return nil
}

// errStarved rejects data for which the underlying file system has no space.
var errStarved = status.Errorf(status.NoSpace, "the file system under the store is full: free some space there, or trim data")

// spaceMayFree reports whether a write that does not fit now may fit later. It will not if the disk
// cannot allocate, no segment is being freed and compaction gains nothing.
func (s *Store) spaceMayFree() bool {
	return !s.starved || !s.compact.idle || s.discards > 0 || len(s.dead) > 0 || s.idx.unsettled > 0 || len(s.leaving) > 0 || len(s.free) > reserveWrites
}
