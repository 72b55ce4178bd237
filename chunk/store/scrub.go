package store

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements scrubbing, one segment at a time:
//
//  1. A window is read with direct I/O, as the rate limit allows. If that fails, the pass
//     waits and tries again. After about half a minute it reads the window block by block.
//  2. Every batch and every data block is verified against its checksum. From the first mismatch
//     on, the disk must confirm the window (reread.go), or else the read counts as failed. A
//     corrupt block that the index does not point to is ignored.
//  3. A corrupt or unreadable data block is recorded (bad_blocks.go), until a pass finds it intact.
//  4. A corrupt batch has lost records that now exist only in the index. Its content is
//     appended again (scrub_rewrite.go) and the gap is recorded as known, so that the next
//     Open does not report it as damage.
//
// At the end of a pass both copies of the superblock are read, and a damaged one is rewritten.
// scrub_index.go has the segments of the index.

const (
	// scrubBurst limits the credit that accumulates during a pause between steps.
	scrubBurst = time.Second
	// lastPause is the longest pause before a window counts as unreadable.
	lastPause = 16 * time.Second
	// maxPace, in bytes per second, exceeds the throughput of any disk. Multiplied by a second in
	// nanoseconds, it does not overflow.
	maxPace = 4 << 30
)

// Scrub is the progress of the running scrub pass, or of the last one.
type Scrub struct {
	Running      bool
	Segment      uint32 // next segment to read; an interrupted pass resumes here
	Segments     uint32 // total in the store
	ReadBytes    uint64
	Blocks       uint64 // data blocks verified
	BadBlocks    uint64 // corrupt live data blocks
	BadHeads     uint64 // batches with damaged records, which are rewritten
	Repaired     uint64 // superblock copies rewritten
	NotRewritten uint64 // damaged batches not rewritten, for lack of space or because of unreadable data; retried next pass
	Passes       uint64 // completed since the store was opened

}

// scrubber is the state of a pass.
type scrubber struct {
	Scrub
	pace    int64 // bytes per second; 0 if no pass is running
	credit  int64 // bytes that may be read now
	last    time.Duration
	busy    bool // a read or a rewrite is in progress
	seg     *segment
	gen     uint64    // gen of seg when its scrub began
	at      uint32    // next block of seg
	lsn     uint64    // last intact batch before at
	regions []*region // that are left of an index segment
	buf     []byte
	rewrite *rewrite
	sealing bool   // the open segment was closed for this pass
	least   uint32 // blocks that the next window needs
	doubts  bool   // the next window must be confirmed
	pacer   pacer
	retry   backoff // since the last window that could be read
	partial uint64  // first LSN of a gap of which a block was not rewritten; 0 if there is none
}

// StartScrub starts a pass at segment from (0 for a full pass), limited to bytesPerSecond. If a
// pass is running, it only changes the rate.
func (s *Store) StartScrub(from uint32, bytesPerSecond int64) error {
	if bytesPerSecond <= 0 {
		return status.Errorf(status.Invalid, "invalid scrub rate of %d bytes per second: give a positive rate", bytesPerSecond)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.scrub
	c.pace = min(bytesPerSecond, maxPace)
	if c.Running {
		return nil
	}
	if from >= uint32(len(s.segs)) {
		from = 0
	}
	s.bad.setMissed(s.bad.missed && from > 0)
	passes := c.Passes
	c.Scrub = Scrub{Running: true, Segment: from, Segments: uint32(len(s.segs)), Passes: passes}
	c.seg, c.regions, c.sealing, c.credit, c.retry, c.partial = nil, nil, false, 0, backoff{}, 0
	return nil
}

// SetScrubRate changes the rate of the running pass. Unlike StartScrub, it never starts one.
func (s *Store) SetScrubRate(bytesPerSecond int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.scrub.pace = min(max(bytesPerSecond, 1), maxPace)
}

// ScrubRate returns the rate of the running or last pass, in bytes per second.
func (s *Store) ScrubRate() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.scrub.pace
}

// ScrubStatus returns the progress of the scrub.
func (s *Store) ScrubStatus() Scrub {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.scrub.Scrub
	return st
}

// step runs on each tick and advances as far as the rate limit allows.
func (c *scrubber) step(s *Store, now time.Duration, out *outbox) error {
	dt := min(max(now-c.last, 0), scrubBurst)
	if c.last = now; !c.Running {
		return nil
	}
	c.credit = min(c.credit+int64(dt)*c.pace/int64(time.Second), max(c.pace, windowBlocks*blockBytes))
	return c.advance(s, out)
}

// advance continues the pass while there is credit.
func (c *scrubber) advance(s *Store, out *outbox) error {
	if c.busy || s.closed || !c.Running || c.retry.waits(s.stepped) {
		return nil
	}
	if c.rewrite != nil {
		return c.rewrite.step(s)
	}
	for c.credit > 0 {
		r := c.nextRegion(s)
		if r == nil && (c.seg == nil || c.seg.gen != c.gen || c.seg.state != segClosed || c.at >= c.seg.tail) {
			if more, err := c.next(s, out); !more || err != nil {
				return err
			}
			continue
		}
		n := uint32(windowBlocks)
		if s.guestsCommit() {
			if !c.pacer.ready(s) {
				return nil
			}
			c.pacer.begin(s)
			n = min(max(smallWindow, c.least), n)
		}
		if r == nil {
			c.readWindow(s, n, out)
		} else {
			c.readRegion(s, r, out)
		}
		return nil
	}
	return nil
}

// next moves to the next segment in use, or ends the pass.
func (c *scrubber) next(s *Store, out *outbox) (bool, error) {
	c.seg = nil
	for ; c.Segment < c.Segments; c.Segment++ {
		g := s.segs[c.Segment]
		if g.state == segOpen && !c.sealing && g.tail > s.headBlocks() && s.roomFor(0, reserveWrites) {
			c.sealing = true // only once per pass, or an idle store would keep closing segments
			if err := s.newSegment(); err != nil {
				return false, err
			}
		}
		if g.state == segClosed && g.written < g.tail {
			return false, nil // wait until it is written
		}
		if g.state == segClosed {
			c.seg, c.gen, c.at, c.lsn = g, g.gen, 0, 0
			c.Segment++
			return true, nil
		}
		if g.state == segIndex {
			c.regions = g.area.distinctRegions()
			c.Segment++
			return true, nil
		}
	}
	s.renewJournal()
	c.busy = true
	b, was := disk.Aligned(2*blockBytes), s.super
	out.ops = append(out.ops, &disk.Op{Kind: disk.Read, Direct: true, Bufs: [][]byte{b}, Done: func(err error) {
		if err != nil {
			s.readEach(b, 0, func(scrubWindow) { s.scrubbedSuper(b, was) })
			return
		}
		s.scrubbedSuper(b, was)
	}})
	return false, nil
}

// readWindow reads the next n blocks.
func (c *scrubber) readWindow(s *Store, n uint32, out *outbox) {
	n, c.least = min(n, c.seg.tail-c.at), 0
	if c.buf == nil {
		c.buf = disk.Aligned(int(min(windowBlocks, s.super.segBlocks)) * blockBytes)
	}
	c.busy = true
	c.credit -= int64(n) * blockBytes
	c.ReadBytes += uint64(n) * blockBytes
	c.seg.pins.Add(1)
	buf, off := c.buf[:n*blockBytes], offset(s.locate(c.seg, c.at))
	lastTry, confirm := c.retry.pause >= lastPause, c.doubts
	out.ops = append(out.ops, readOp(s.disk, buf, off, confirm, func(err error) {
		if err != nil && lastTry {
			s.readEach(buf, off, func(w scrubWindow) { s.scrubbed(w, nil) })
			return
		}
		s.scrubbed(scrubWindow{data: buf, once: !confirm}, err)
	}))
}

// scrubWindow is the result of reading a window.
type scrubWindow struct {
	data       []byte
	unreadable []uint64 // disk blocks; data has zeros in their place
	once       bool     // the read is not confirmed
}

// readEach reads and confirms a window block by block, after reading it at once has failed.
func (s *Store) readEach(buf []byte, off int64, then func(scrubWindow)) {
	w, b := scrubWindow{data: buf}, buf
	var next func()
	next = func() {
		if len(b) == 0 {
			then(w)
			return
		}
		block, at := b[:blockBytes], off+int64(len(buf)-len(b))
		b = b[blockBytes:]
		s.disk.Submit(readOp(s.disk, block, at, true, func(err error) {
			if err != nil {
				clear(block)
				w.unreadable = append(w.unreadable, uint64(at/blockBytes))
			}
			next()
		}))
	}
	next()
}

// scrubbed verifies a window that has been read, or schedules the next try.
func (s *Store) scrubbed(w scrubWindow, readErr error) {
	var out outbox
	s.mu.Lock()
	c := &s.scrub
	g := c.seg
	want := func() {
		if readErr == nil && g.marks > 0 {
			c.wantPoison(s, w.data)
		}
	}
	s.withPages(want, func(out *outbox) error {
		c.busy = false
		g.pins.Add(-1)
		c.pacer.end(s)
		if readErr != nil {
			c.retry.failed(s.stepped)
			c.least = uint32(len(w.data) / blockBytes) // a smaller window could succeed, and reset the pause
		} else if len(w.unreadable) == 0 {
			c.retry = backoff{}
		}
		if readErr != nil || s.stopped() || g.state != segClosed { // the pin has kept it from being reused
			return nil
		}
		if err := c.verifyWindow(s, w); err != nil || c.rewrite != nil {
			return err
		}
		return c.advance(s, out)
	}, &out)
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// wantPoison names the index pages of the poison in a window.
func (c *scrubber) wantPoison(s *Store, window []byte) {
	for len(window) > 0 {
		h, ok := parseBatch(window)
		if !ok {
			return
		}
		_ = eachRecord(window, &h, func(r *record, _ uint32) error { // verifyWindow reports a batch that does not decode
			if r.kind == kindPoison {
				s.idx.want(s.chunkOf(ids.VolumeID(r.volume), ids.ChunkID(r.chunk), ids.LayerID(r.layer)), ids.Block(r.block), r.count)
			}
			return nil
		})
		window = window[min(offset(1+uint32(h.blocks)), int64(len(window))):]
	}
}

// verifyWindow checks the batches of a window. It stops at the first one that is incomplete or
// damaged, which starts the next window.
func (c *scrubber) verifyWindow(s *Store, w scrubWindow) error {
	blocks := uint32(len(w.data) / blockBytes)
	c.doubts = false
	for pos := uint32(0); pos < blocks; {
		b := w.data[pos*blockBytes:]
		h, ok := c.batch(s, b, pos)
		switch {
		case ok && pos+1+uint32(h.blocks) <= blocks:
		case (ok || !w.once) && pos == 0 && blocks == min(windowBlocks, c.seg.tail-c.at): // damaged, or it claims to extend beyond the segment
			c.lost(s, w)
			return nil
		default:
			if c.at, c.least, c.doubts = c.at+pos, windowBlocks, !ok; ok {
				c.least = 1 + uint32(h.blocks)
			}
			return nil
		}
		verified := c.Blocks
		if err := c.blocks(s, b, &h, w.once); err == errUnconfirmed {
			c.at, c.least, c.doubts, c.Blocks = c.at+pos, 1+uint32(h.blocks), true, verified
			return nil
		} else if err != nil {
			return err
		}
		c.lsn = h.lsn
		pos += 1 + uint32(h.blocks)
	}
	c.at += blocks
	return nil
}

// batch parses the batch at pos in the window, and reports whether it belongs to this segment.
func (c *scrubber) batch(s *Store, b []byte, pos uint32) (batchHead, bool) {
	h, ok := s.batchAt(b, c.seg, c.at+pos)
	return h, ok && h.gen == c.gen && h.lsn > c.lsn
}

// blocks verifies the data of a batch against its checksums.
func (c *scrubber) blocks(s *Store, b []byte, h *batchHead, once bool) error {
	return s.eachLogged(b, h, func(r *logged) error {
		if r.kind != kindData && r.kind != kindPoison {
			return nil
		}
		for i := range r.count {
			k := badKey{ids.VolumeID(r.volume), ids.ChunkID(r.chunk), ids.LayerID(r.layer), ids.Block(r.block + i)}
			if r.kind == kindPoison {
				c.note(s, k, entry{version: ids.Version(r.version), loc: h.at, kind: kindPoison})
				continue
			}
			if r.intact(i) {
				if c.Blocks++; len(s.bad.known) > 0 && s.bad.known[k].loc == r.loc+uint64(i) {
					s.bad.forget(k)
				}
				continue
			}
			if once {
				return errUnconfirmed
			}
			c.note(s, k, entry{ids.Version(r.version), r.loc + uint64(i), r.sum(i), kindData})
		}
		return nil
	})
}

// note records a bad block if the index points to it.
func (c *scrubber) note(s *Store, k badKey, e entry) {
	if !s.mayPointTo(k, e) {
		return
	}
	if e.kind == kindData {
		if old, ok := s.bad.known[k]; !ok || old.version != e.version || old.pass != c.Passes {
			c.BadBlocks++ // not counted again if this pass later finds its rewritten copy
			s.badSums.Add(1)
		}
	}
	s.bad.set(k, badEntry{e, c.Passes})
}

// scrubbedSuper ends a pass and rewrites a damaged copy of the superblock. It skips that if the
// superblock has changed since the read, or is changing, because both copies are then rewritten anyway.
func (s *Store) scrubbedSuper(b []byte, was super) {
	var out outbox
	s.mu.Lock()
	c := &s.scrub
	c.busy = false
	c.Running = false
	c.Passes++
	if s.failed == nil && !s.closed && !s.writingSuper && s.super == was {
		good := s.super.encode()
		for i := range int64(2) {
			if slices.Equal(b[i*blockBytes:(i+1)*blockBytes], good) {
				continue
			}
			c.Repaired++
			s.writingSuper = true
			out.ops = append(out.ops, &disk.Op{Kind: disk.Write, Off: i * blockBytes, Bufs: [][]byte{good}, Done: s.rewroteSuper})
			break // one copy per pass, so that both are never being written at once
		}
	}
	s.cond.Broadcast()
	s.unlock(&out)
}

// rewroteSuper completes the rewrite of a superblock. It is durable after the next sync, and the
// other copy is intact until then.
func (s *Store) rewroteSuper(err error) {
	if err != nil {
		s.failSuper(err)
	}
	var out outbox
	s.mu.Lock()
	s.writingSuper = false
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// newSegment switches to a new segment, with a new head, before the open one is full.
func (s *Store) newSegment() error {
	s.endBatch()
	return s.openSegment()
}
