package store

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file raises a store from format 6 to 7 while it serves:
//
//  1. Sync, in case a scrub has repaired a superblock. Then read the second superblock. If it
//     is damaged, it is written first, so that an intact copy exists at all times. If it is
//     unreadable, it may be the only intact one, so the upgrade waits until the first one is.
//  2. Write one superblock with the new format. Sync.
//  3. Write the other one. Sync.
//
// Crash consistency: until step 2 completes, the store has the old format. After that the copies
// differ, the newer format applies, and the next Open makes them equal.

// ExcludeOldReleases lets the store take format 7. System disks that return to a snapshot from before an upgrade
// bring back the old program too, which must then not open the store.
func (s *Store) ExcludeOldReleases() { s.hasEras.Store(true) }

// formatAdmits reports whether the store's format allows the blocks of an Install. If not, it soon will: another
// store has compressed them, so the cluster has excluded old releases.
func (s *Store) formatAdmits(q *wire.Request) bool {
	if s.super.format >= formatEras || !slices.ContainsFunc(q.Entries, func(e wire.Entry) bool { return e.Size > 0 }) {
		return true
	}
	s.ExcludeOldReleases()
	return false
}

// raiseFormat starts the upgrade if it has been requested.
func (s *Store) raiseFormat(out *outbox) {
	if !s.hasEras.Load() || s.super.format == formatEras || s.writingSuper {
		return
	}
	s.writingSuper = true
	second := disk.Aligned(blockBytes)
	out.ops = append(out.ops, &disk.Op{Kind: disk.Sync, Done: func(err error) {
		if err != nil {
			s.failSuper(err)
		}
		s.disk.Submit(&disk.Op{Kind: disk.Read, Direct: true, Off: blockBytes, Bufs: [][]byte{second}, Done: func(err error) {
			if err != nil {
				checkDisk(s.disk, 0, func(err error) { s.raiseWithoutSecond(err) })
				return
			}
			_, err = decodeSuper(second)
			s.raiseOn(s.newSupers(err != nil))
		}})
	}})
}

// raiseWithoutSecond continues the upgrade if the other superblock is intact, and otherwise leaves it to
// the next tick.
func (s *Store) raiseWithoutSecond(diskErr error) {
	if diskErr == nil {
		s.raiseOn(s.newSupers(true))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writingSuper = false
	s.cond.Broadcast()
}

// newSupers returns the operations that write both superblocks with the new format.
func (s *Store) newSupers(secondFirst bool) (ops []*disk.Op) {
	p := s.super // only the holder of writingSuper changes it
	p.format = formatEras
	b, order := p.encode(), []int64{0, 1}
	if secondFirst {
		order = []int64{1, 0}
	}
	for _, copy := range order {
		ops = append(ops, &disk.Op{Kind: disk.Write, Off: copy * blockBytes, Bufs: [][]byte{b}}, &disk.Op{Kind: disk.Sync})
	}
	return ops
}

// raiseOn submits the next operation of the upgrade.
func (s *Store) raiseOn(ops []*disk.Op) {
	var out outbox
	s.mu.Lock()
	switch {
	case s.closed || s.failed != nil:
		s.writingSuper = false
	case len(ops) == 0:
		s.writingSuper, s.super.format = false, formatEras
	default:
		ops[0].Done = func(err error) {
			if err != nil {
				s.failSuper(err)
			}
			s.raiseOn(ops[1:])
		}
		out.ops = append(out.ops, ops[0])
	}
	s.cond.Broadcast()
	s.unlock(&out)
}

// failSuper stops a store whose superblock cannot be written.
func (s *Store) failSuper(err error) {
	var out outbox
	s.mu.Lock()
	s.fail(status.Errorf(status.IO, "write the superblock: %w", err), &out)
	s.unlock(&out)
}
