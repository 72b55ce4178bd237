package store

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// This file grows a store while it serves, with the steps of grow.go. The new segments are used only
// after the last of them. Every sync is one of the log, because a separate one could consume an error
// that the log must see.

// Growable is like the function of that name, for an open store. It also accepts a size that the
// store already has, so that an interrupted command can be repeated.
func (s *Store) Growable(size int64) error {
	_, _, err := s.planGrowth(size)
	return err
}

// planGrowth returns the current superblock, and the one for a disk of size bytes.
func (s *Store) planGrowth(size int64) (p, q super, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p = s.super; (size/blockBytes-logStart)/int64(p.segBlocks) == int64(p.segments) {
		return p, p, s.unusable()
	}
	if q, err = p.grownTo(size); err != nil {
		return p, q, err
	}
	return p, q, s.unusable()
}

// unusable returns why the store accepts no more work, or nil. The caller holds the lock.
func (s *Store) unusable() error {
	if s.closed {
		return errShutdown
	}
	return s.failed
}

// Grow extends the store to use all of its disk, and returns the total size of its segments before
// and after. It gives up if stop returns an error. Calls must not overlap.
func (s *Store) Grow(stop func() error) (before, after int64, err error) {
	p, q, err := s.planGrowth(s.disk.Size())
	if before = p.segmentBytes(); err != nil || p == q {
		return before, before, err
	}
	larger, blank := newStore(s.cfg, q), disk.Aligned(startBlocks*blockBytes)
	for _, g := range larger.segs[p.segments:] {
		if err := stop(); err != nil {
			return before, before, err
		}
		// Direct, because a guest's next flush would have to wait for all buffered writes.
		if err := directIO(s.disk, disk.Write, blank, offset(larger.base(g))); err != nil {
			return before, before, status.Errorf(status.Of(err), "zero the new segments: %w", err)
		}
	}
	if err := s.adoptSegments(larger); err != nil {
		return before, before, err
	}
	return before, q.segmentBytes(), nil
}

// adoptSegments takes over the additional segments of an empty, larger store.
func (s *Store) adoptSegments(larger *Store) error {
	s.mu.Lock()
	for s.writingSuper {
		s.cond.Wait()
	}
	s.writingSuper = true
	q := s.super // its format may have risen meanwhile
	s.mu.Unlock()
	q.segments = larger.super.segments
	err := s.writeSupers(&q)

	var out outbox
	s.mu.Lock()
	if s.writingSuper = false; err == nil {
		added := larger.segs[len(s.segs):]
		s.setSegments(slices.Concat(s.segs, added))
		s.unallocated = append(s.unallocated, added...)
		s.super.segments = q.segments
		s.setCapacity()
	}
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
	return err
}

// setSegments replaces the table of segments. Reads finish without the lock, so a published table
// never changes.
func (s *Store) setSegments(segs []*segment) {
	s.segs = segs
	s.segTable.Store(&segs)
}

// writeSupers makes earlier writes durable, and then each copy of a superblock, a damaged one first.
func (s *Store) writeSupers(q *super) error {
	if err := s.syncLog(); err != nil {
		return err
	}
	second, order := disk.Aligned(blockBytes), []int64{0, 1}
	unread := directIO(s.disk, disk.Read, second, blockBytes)
	if unread != nil { // it may be the only intact copy
		if err := awaitCheck(s.disk); err != nil {
			return status.Errorf(status.IO, "read the superblock: %w", err)
		}
	}
	if _, err := decodeSuper(second); err != nil || unread != nil {
		slices.Reverse(order)
	}
	for _, copy := range order {
		if err := disk.WriteAt(s.disk, q.encode(), copy*blockBytes); err != nil {
			s.failSuper(err) // syncLog returns it
		}
		if err := s.syncLog(); err != nil {
			return err
		}
	}
	return nil
}

// syncLog logs an empty batch and waits until it is durable, and with it every completed write.
func (s *Store) syncLog() error {
	var out outbox
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.unusable(); err != nil {
		return err
	}
	if !s.roomFor(0, reserveSystem) {
		return status.Errorf(status.NoSpace, "the store has no free segment for its own records at the moment: repeat the command")
	}
	if err := s.makeRoom(batchRoom, 0); err != nil {
		s.fail(err, &out)
	} else {
		s.syncs = append(s.syncs, syncWait{lsn: s.lsn, then: func(*outbox) {}})
	}
	staged := s.lsn
	s.proceed(&out)
	s.unlock(&out)
	s.mu.Lock()
	for s.failed == nil && s.durable < staged {
		s.cond.Wait()
	}
	return s.failed
}

// directIO reads or writes past the page cache, and waits.
func directIO(d disk.Disk, kind disk.Kind, b []byte, off int64) error {
	done := make(chan error, 1)
	d.Submit(&disk.Op{Kind: kind, Direct: true, Off: off, Bufs: [][]byte{b}, Done: func(err error) { done <- err }})
	return <-done
}
