package store

import (
	"math"
	"testing"
)

// The tombstones of 16 TiB take about 10 MiB of the log, so one segment can hold them all.
func TestSegmentWithTombstonesOf16TiBIsNotFreed(t *testing.T) {
	s := newStore(Config{}, super{segBlocks: minSegBlocks, segments: minSegments})
	g := s.segs[0]
	g.state, g.marks = segClosed, math.MaxUint32
	e := entry{loc: s.base(g), kind: kindZero}
	s.count(&pageChange{entry: e, n: 2})
	s.uncount(e, 0)
	if len(s.dead) > 0 || !g.movable() {
		t.Errorf("the segment counts as empty, with %d tombstones", g.marks)
	}
}
