// This file scrubs the index area, so that damage is found before the store is some chunk's last replica.
//
// A region that cannot be read or decoded is merged again. That takes its cached pages from memory, and fetches the
// others, which decides whether the index is damaged (index_read.go). So one bad read does no harm. The journal is
// not read: all its content is in memory, and each pass ends by writing a new one.

package store

import "github.com/cairnstore/cairn/chunk/disk"

// nextRegion returns the next region whose pages are written to the segment being scrubbed, or nil.
func (c *scrubber) nextRegion(s *Store) *region {
	for ; len(c.regions) > 0; c.regions = c.regions[1:] {
		if r := c.regions[0]; r.blob.size > 0 && s.segmentOf(r.blob).n+1 == c.Segment && s.area.unwritten(r.blob) == nil {
			return r
		}
	}
	c.regions = nil
	return nil
}

// readRegion verifies the pages of the region that nextRegion has returned.
func (c *scrubber) readRegion(s *Store, r *region, out *outbox) {
	var src pageSource
	for i, j := r.positions(); i < j; i++ {
		if r.c.pages[i].form != baseUniform {
			src.add(s, r, i)
		}
	}
	off, size := src.blob.aligned()
	buf, was := disk.Aligned(size), r.blob
	c.regions, c.busy, c.credit = c.regions[1:], true, c.credit-int64(size)
	out.ops = append(out.ops, readOp(s.disk, buf, off, false, func(err error) {
		s.scrubbedRegion(r, was, err == nil && src.decode(src.blob.within(buf)) != nil)
	}))
}

// scrubbedRegion continues the pass. A region that the area has no room for is left to the next one.
func (s *Store) scrubbedRegion(r *region, was blob, intact bool) {
	var out outbox
	s.mu.Lock()
	s.scrub.busy = false
	s.scrub.pacer.end(s)
	var err error
	switch {
	case s.stopped():
	case intact: // otherwise the next tick continues
		err = s.scrub.advance(s, &out)
	case r.blob == was:
		if s.badSums.Add(1); !r.merging && s.roomToMerge() {
			err = s.startMerge(r)
		}
	}
	if err != nil {
		s.fail(err, &out)
	}
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// renewJournal asks for a dump, and then for a checkpoint.
func (s *Store) renewJournal() {
	if len(s.area.segs) > 0 {
		s.journal.dumpWanted, s.journal.renewing = true, true
	}
}
