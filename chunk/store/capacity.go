package store

import "cmp"

// This file decides how much live data a store takes. In shares of the space that segments have for
// data:
//
//	capacity     75 to 85 %   see Fill
//	lateLimit    84 to 86 %   for writes that other replicas have accepted
//	mergeLimit   87 %         for merges
//
// The last limit does not depend on the fill level, and so neither does the worst case for compaction. The
// index, usually under 1 %, comes out of what is left for compaction (dataLimit).

// The range of Fill.Percent.
const (
	DefaultFillPercent = 75
	MaxFillPercent     = 85
)

const (
	// overReserve sets the reserve beyond the default capacity to 1/overReserve of it. The reserve takes
	// writes sent before their writer learned that the store is full, writes that an offline
	// replica missed, and merges. A merge finally frees what it took, plus the shadowed blocks. A
	// chunk fits into the reserve on stores of 1 GiB or more.
	overReserve = 8
	// mergeReserve sets a further fraction aside for merges only, because they free space.
	mergeReserve = 32
	// Above the default capacity, the reserve is 1/raisedReserve of it, and at least
	// leastReserveBytes. Merges get a quarter as much on top, which holds the largest chunk.
	raisedReserve     = 64
	leastReserveBytes = 4 << 30
)

// Fill says how full a store may get. The fuller it is, the more compaction copies for each write.
type Fill struct {
	Percent      int    // 0 selects the store's default; a small store stays below it, to keep its reserves
	ReserveBytes uint64 // replaces leastReserveBytes, so that a small store can stand in for a large one
}

// SetFill changes the store's capacity. The level is not saved. A store that holds more than its
// capacity is simply full.
func (s *Store) SetFill(f Fill) {
	s.mu.Lock()
	s.level = f
	s.setCapacity()
	s.unlock(&outbox{})
}

// dataBlocks returns the space for data if each segment has a head of this size, and the index takes so many.
func (p *super) dataBlocks(head, indexSegments uint32) uint64 {
	usable := p.segBlocks - p.segBlocks/32
	return uint64(p.segments-min(p.segments, reserveWrites+2+indexSegments)) * uint64(usable-min(usable, head))
}

func (p *super) defaultCapacity() uint64 {
	return p.dataBlocks(headBlocksFor(0), 0) * DefaultFillPercent / 100
}

// setCapacity derives the capacity from the geometry and the fill level.
func (s *Store) setCapacity() {
	wanted := s.super.dataBlocks(headBlocksFor(int(s.super.segments)), 0) * uint64(min(cmp.Or(s.level.Percent, int(s.super.fill)), MaxFillPercent)) / 100
	most := s.mergeLimit() - min(s.mergeLimit(), s.lateReserve()*5/4)
	s.capacity, s.limit = max(s.super.defaultCapacity(), min(wanted, most)), knownLimit{}
}

func (s *Store) lateReserve() uint64 {
	return max(s.super.defaultCapacity()/raisedReserve, cmp.Or(s.level.ReserveBytes, leastReserveBytes)/blockBytes)
}

// lateLimit returns the live blocks up to which writes with wire.FlagPlaced are accepted.
func (s *Store) lateLimit() uint64 {
	limit, usual := s.dataLimit(), s.super.defaultCapacity()
	if limit <= usual {
		return limit + limit/overReserve
	}
	return max(usual+usual/overReserve, limit+s.lateReserve())
}

// mergeLimit returns the live blocks up to which merges proceed.
func (s *Store) mergeLimit() uint64 {
	usual := s.super.defaultCapacity()
	return usual + usual/overReserve + usual/mergeReserve
}
