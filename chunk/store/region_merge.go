// This file merges the deltas of regions into their pages, which frees the deltas' memory.
//
// A merge reads and writes all pages of a region, however few deltas it has. So the deltas get up to three
// quarters of the index's memory, and regions are merged in turn when that is used up. The bytes written
// for each change then depend only on the ratio of the index's size to that memory.

package store

import "slices"

const (
	// The deltas get 1/deltaPart of the memory that all pages would take, within these bounds. More would
	// save few writes, displace cached pages, and make Open slow.
	deltaPart      = 12
	minDeltaMemory = 4 << 20
	maxDeltaMemory = 256 << 20

	maxRegionMerges = 4    // waiting for their pages
	mergedAtOnce    = 256  // pages, while the lock is held
	rewritePace     = 2048 // pages for each tick
	// mergeSkips is the number of regions with few deltas that one choice may pass over.
	mergeSkips = 8
)

// merger is the state of the merges.
type merger struct {
	merges     int // waiting for their pages
	scratch    []byte
	restsBelow int64 // deltaBudget at the last stepIndex; 0 after a tick

	// rewrites are merged at a limited pace, whatever their deltas take, unless they no longer need it.
	rewrites     []*region
	needsRewrite func(*region) bool
	credit       int // pages that they may take before the next tick
}

// deltaBudget returns the memory above which regions are merged.
func (x *index) deltaBudget() int64 {
	return min(x.limit*3/4, max(x.existing*pageBytes/deltaPart, minDeltaMemory), maxDeltaMemory)
}

// full reports whether changes must wait for merges. They do not if the area has no room, because only
// trims are admitted then, and those free space.
func (x *index) full() bool { return x.deltaMemory > x.limit+maxRegionBytes && x.s.roomToMerge() }

// rewriteLater sets the rewrites.
func (x *index) rewriteLater(regions []*region, needed func(*region) bool) {
	x.rewrites, x.needsRewrite = slices.Clone(regions), needed
}

// nextToMerge returns a region that should be merged now, or nil.
func (s *Store) nextToMerge() *region {
	x := &s.idx
	if x.deltaMemory > x.deltaBudget() {
		if r := x.takeChanged(); r != nil {
			return r
		}
	}
	for len(x.rewrites) > 0 && x.credit > 0 {
		r := x.rewrites[0]
		if x.rewrites[0], x.rewrites = nil, x.rewrites[1:]; !r.dropped && !r.c.leaving && !r.merging && x.needsRewrite(r) {
			i, j := r.positions()
			x.credit -= j - i
			return r
		}
	}
	return nil
}

// takeChanged returns the region that has waited longest, unless it has fewer deltas than the average.
func (x *index) takeChanged() *region {
	for skips := 0; len(x.changed) > 0; {
		r := x.changed[0]
		x.changed[0], x.changed = nil, x.changed[1:]
		switch {
		case !r.needsMerge() || r.c.leaving || r.merging:
			r.queued = false
		case skips < mergeSkips && r.deltaMemory()*int64(len(x.changed)+1) < x.deltaMemory:
			skips, x.changed = skips+1, append(x.changed, r)
		default:
			r.queued = false
			return r
		}
	}
	return nil
}

// mayMerge reports whether there is a place for merged pages now.
func (s *Store) mayMerge() bool { return s.roomToMerge() && len(s.area.queue) < areaBacklog }

// roomToMerge reports whether the area has room for a region. Merges leave the last segment that the area may
// take to the journal, because only a checkpoint frees their garbage.
func (s *Store) roomToMerge() bool {
	return len(s.free) > reserveSystem+1 || len(s.free) > reserveSystem && s.areaFits(maxRegionBytes)
}

// mergeRegions starts the merges that are due.
func (s *Store) mergeRegions() error {
	x := &s.idx
	for pages := 0; pages < mergedAtOnce && x.merges < maxRegionMerges && s.mayMerge(); {
		r := s.nextToMerge()
		if r == nil {
			break
		}
		i, j := r.positions()
		pages += j - i
		if err := s.startMerge(r); err != nil {
			return err
		}
	}
	return nil
}

// startMerge merges a region, now or once its pages have been fetched.
func (s *Store) startMerge(r *region) error {
	r.merging = true
	s.idx.merges++
	merge := func(*outbox) error {
		r.merging = false
		if s.idx.merges--; s.stopped() || r.c.leaving {
			return nil
		}
		return s.mergeRegion(r)
	}
	if s.resident(func() { s.wantForRegionMerge(r) }, merge) {
		return merge(nil)
	}
	return nil
}

func (s *Store) wantForRegionMerge(r *region) {
	if !r.c.leaving {
		s.idx.wantRegion(r)
	}
}

// mergeRegion merges a region whose pages are in memory. If the area has no room, it lists the region again.
func (s *Store) mergeRegion(r *region) error {
	x, c := &s.idx, r.c
	var bases [regionPages]base
	b := x.scratch[:0]
	first, end := r.positions()
	for i := first; i < end; i++ {
		if bases[i-first] = c.baseAt(i); x.uniformAt(c, i) {
			continue
		}
		p, err := x.pageAt(c, i)
		if err != nil {
			return err
		}
		start := len(b)
		b = appendPage(b, p, s.pageSeed(r, p.n, s.lsn))
		bases[i-first] = p.asBase()
		bases[i-first].ref = pageSlice(start<<pageSizeBits | (len(b) - start))
	}
	var at blob
	if x.scratch = b; len(b) > 0 {
		var ok bool
		if at, ok = s.addBlob(b); !ok {
			if x.enqueue(r); x.needsRewrite != nil && x.needsRewrite(r) {
				x.rewrites = append(x.rewrites, r)
			}
			return nil
		}
	}
	for i := first; i < end; i++ {
		x.setBase(c, i, bases[i-first])
	}
	s.setBlob(r, at)
	r.asOf = s.lsn
	x.merged(r)
	s.journal.region(r)
	return nil
}

// merged drops the deltas of a region whose bases now have them.
func (x *index) merged(r *region) {
	x.splice(r, 0, len(r.deltas), 0, false)
	for i, j := r.positions(); i < j; i++ {
		r.baseTop = max(r.baseTop, r.c.pages[i].top)
	}
	r.c.trimDetails()
}

// indexRests is a quick test for the usual case in which stepIndex has nothing to do. What else may become
// due, such as a dump that had no room, waits for the next tick.
func (s *Store) indexRests() bool {
	x, j, a := &s.idx, &s.journal, &s.area
	return x.deltaMemory < x.restsBelow && !s.ckpt.on && len(x.rewrites)+len(j.unplaced) == 0 && j.dump == nil &&
		(len(a.queue) == 0 || len(a.queue) == 1 && a.filling) && x.memory() <= x.limit && (x.unsettled == 0 || !s.settleDue())
}

// stepIndex does the index's background work that is due. It runs at the end of each critical section.
func (s *Store) stepIndex(out *outbox) error {
	x := &s.idx
	if !x.serving || s.stopped() || s.area.damaged {
		return nil
	}
	if s.settleDue() {
		s.settleSome()
	}
	if err := s.mergeRegions(); err != nil {
		return err
	}
	x.restsBelow = x.deltaBudget()
	s.stepJournal()
	err := s.stepCheckpoint()
	s.pumpArea(out)
	return err
}

// tickIndex starts the index's periodic work, and grants it credit.
func (s *Store) tickIndex() {
	x := &s.idx
	x.retryFetches(func(f *fetch) bool { return !f.retry.waits(s.stepped) })
	if s.defrag.quiet >= quietTicks {
		s.settleSome()
	}
	x.restsBelow, x.credit, s.journal.credit = 0, rewritePace, max(dumpPace, s.journal.dumpBytes/dumpTicks)
	s.cleanArea()
	if s.mayCheckpoint() && s.checkpointDue() {
		s.beginCheckpoint()
	}
}
