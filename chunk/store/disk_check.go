// This file makes a dead or hung disk show although no request reaches it.

package store

import (
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
)

// DiskCheckInterval is the pause between two reads of CheckDisk.
const DiskCheckInterval = 20 * time.Second

// CheckDisk reads one block past the page cache, if that is due. Call it periodically.
// A failed read proves nothing, so an empty batch is then written and synced: on a dead disk that fails, and
// stops the store. If the block is not the store's superblock, a scrub becomes due, to find out what else has changed.
func (s *Store) CheckDisk(now time.Duration) {
	var out outbox
	s.mu.Lock()
	if s.checkAt == 0 {
		s.checkAt = now + DiskCheckInterval
	}
	if now >= s.checkAt && !s.checking && !s.stopped() {
		s.checkAt, s.checking = now+DiskCheckInterval, true
		b := disk.Aligned(blockBytes)
		out.ops = append(out.ops, &disk.Op{Kind: disk.Read, Direct: true, Bufs: [][]byte{b}, Done: func(err error) { s.checkedDisk(b, err) }})
	}
	s.unlock(&out)
}

func (s *Store) checkedDisk(b []byte, readErr error) {
	var out outbox
	s.mu.Lock()
	if s.checking = false; readErr != nil && !s.stopped() && s.roomFor(0, reserveWrites) {
		if err := s.makeRoom(batchRoom, 0); err != nil {
			s.fail(err, &out)
		} else {
			s.syncs = append(s.syncs, syncWait{lsn: s.lsn, then: func(*outbox) {}})
		}
		s.proceed(&out)
	}
	if readErr == nil && !s.stopped() && !s.writingSuper && !s.scrub.Running {
		if p, err := decodeSuper(b); err != nil || p.ID != s.super.ID {
			s.bad.setMissed(true)
		}
	}
	s.cond.Broadcast()
	s.unlock(&out)
}
