// This file counts the space that compression saves, and decides how full that leaves the store.
//
// The live data is stored, at 4 KiB for each block. What counts against the limits of capacity.go is what it
// occupies, which is never more. So a store that could hold its data uncompressed has room for any content of it.
// One that could not is overcommitted, and an overwrite of a compressed block then needs room like a new one.

package store

import (
	"math"

	"github.com/cairnstore/cairn/proto/wire"
)

// maxRatio bounds the stored data for each occupied byte, and so the index's memory and the overcommitment.
const maxRatio = 3

// occupied returns the blocks that the live data counts for.
func (s *Store) occupied() uint64 {
	if s.saved == 0 {
		return s.live
	}
	counted := s.live + s.idx.unsettled // the savings include those of replaced blocks that still count
	return min(s.live, max(counted-min(counted, s.saved/blockBytes), s.live/maxRatio))
}

// occupied returns the blocks that the segment's counted data would take after a move.
func (g *segment) occupied() uint32 { return g.live - min(g.live, g.saved/blockBytes) }

// overcommitted reports whether the data might not fit without compression.
func (s *Store) overcommitted() bool {
	if s.saved == 0 {
		return false
	}
	most := s.lateLimit()
	if len(s.merges) > 0 { // its copies have a reserve of their own
		most += uint64(s.merges[0].from.live)
	}
	return s.live+s.held > min(most, s.mergeLimit()) || s.outgrewDisk()
}

// HoldBack keeps bytes of the capacity for thick volumes. For others, the store is full that much earlier. The value
// is not saved.
func (s *Store) HoldBack(bytes uint64) {
	s.mu.Lock()
	s.held = bytes / blockBytes
	s.compressor.lowerCeiling()
	s.unlock(&outbox{})
}

// SetRoomBelow tells a thin store how much more data its file system takes, so that it compresses in time.
func (s *Store) SetRoomBelow(bytes uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.below = bytes / blockBytes
	s.compressor.lowerCeiling()
}

// unknownRoom is Store.below without a call of SetRoomBelow.
const unknownRoom = math.MaxUint32 << 16

// room returns which kinds of writes the store can accept; see wire.Room. The caller must hold s.mu.
func (s *Store) room() wire.Room {
	limit, reserve, occupied := s.dataLimit(), s.overwriteReserve(), s.occupied()
	if s.starved {
		switch {
		case !s.roomFor(1, reserveWrites) && !s.spaceMayFree():
			return wire.RoomNoWrites
		case s.outgrewDisk():
			limit = min(limit, s.allocatedLimit())
			reserve = min(reserve, limit/allocatedReserve)
		case len(s.free) < s.neededStock() && (s.saved == 0 || occupied >= s.allocatedLimit()): // else compaction restores the stock
			return wire.RoomInPlace
		}
	}
	switch {
	case occupied >= limit, s.idx.directoryRoom() == 0:
		return wire.RoomInPlace
	case occupied+s.held >= limit:
		return wire.RoomThick
	case occupied+s.held >= limit-reserve:
		return wire.RoomShadow
	}
	return wire.RoomNew
}

// unoccupied returns the blocks that new data may take, if the disk can allocate them.
func (s *Store) unoccupied() uint64 {
	limit := s.dataLimit() - s.overwriteReserve()
	return limit - min(limit, s.occupied()+s.held)
}

// needsRoomToGrow reports whether overwrites of compressed blocks must be checked like new blocks.
func (s *Store) needsRoomToGrow() bool {
	return s.overcommitted() && (s.occupied()+s.held >= s.dataLimit() || s.starved)
}

// The rest is for a thin store, whose file system could give the saved space to another program. So the store keeps
// allocated what its data would take uncompressed, and if it can allocate no more, fills that like a disk.

// allocatedReserve sets the part of allocatedLimit that is kept for overwrites.
const allocatedReserve = 20

// allocatedBlocks returns the space for data in the segments that the disk has allocated.
func (s *Store) allocatedBlocks() uint64 {
	p := s.super
	p.segments -= uint32(len(s.unallocated) + s.discards)
	return p.dataBlocks(s.headBlocks(), uint32(len(s.area.segs)))
}

// allocatedLimit is the capacity of these segments.
func (s *Store) allocatedLimit() uint64 { return s.allocatedBlocks() * 5 / 6 }

// outgrewDisk reports whether the data would not fit uncompressed into all that the disk can allocate.
func (s *Store) outgrewDisk() bool {
	return s.saved > 0 && s.starved && s.live > s.allocatedBlocks()*7/8
}

// spare returns the room for new blocks that compression has gained in the allocated segments.
func (s *Store) spare() uint64 {
	limit, occupied := s.allocatedLimit(), s.occupied()
	limit -= limit / allocatedReserve
	return min(limit-min(limit, occupied), s.live-occupied)
}

// savedStock returns the free segments with which the allocated ones would hold the data uncompressed.
func (s *Store) savedStock() int {
	if s.saved == 0 {
		return 0
	}
	perSegment := uint64(s.super.segBlocks - s.super.segBlocks/32)
	missing := int64(s.live*6/5) - int64(s.allocatedBlocks())
	return len(s.free) + int(math.Ceil(float64(missing)/float64(perSegment)))
}
