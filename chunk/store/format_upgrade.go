package store

import (
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file upgrades a store to a format that may hold encrypted blocks, long lists of layers or the
// index, which older releases refuse to open. The first request that needs the format starts the upgrade
// and waits for it:
//
//  1. Sync, in case a scrub has repaired a superblock. Then read the second superblock. If it
//     is damaged, it is written first, so that an intact copy exists at all times. If it is
//     unreadable, it may be the only intact one, so the upgrade waits until the first one is.
//  2. Write one superblock with the new format. Sync.
//  3. Write the other one. Sync.
//
// Crash consistency: until step 2 completes, the store has the old format. After that the copies
// differ, the newer format applies, and the next Open makes them equal. Nothing that needs it is
// logged before step 3 completes, so an older release never misreads a record.

// formatUpgrade is the state of the upgrade. It also ensures that only one writer updates the
// superblocks.
type formatUpgrade struct {
	wanted uint32 // the format that a waiting request needs; 0 if none
	busy   bool   // a superblock is being written
}

// ExcludeOldReleases lets a store that has its own index take format 7. System disks that return to a snapshot from before
// an upgrade bring back the old program too, which must then not open the store.
func (s *Store) ExcludeOldReleases() { s.hasEras.Store(true) }

// formatFor returns the format that the store must have to log a request.
func (s *Store) formatFor(q *wire.Request) uint32 {
	switch {
	case q.Kind == wire.Layers && len(q.Entries) > wire.FewLayers:
		return formatLayers
	case s.super.format < formatTags && hasTags(q):
		return formatTags
	}
	return s.super.format
}

// hasTags reports whether any block of a request is encrypted.
func hasTags(q *wire.Request) bool {
	if len(q.Tags) > 0 {
		return true
	}
	for i := range q.Entries {
		if q.Entries[i].Tag != (wire.Tag{}) {
			return true
		}
	}
	return false
}

// raiseFormat starts the upgrade if it has been requested.
func (s *Store) raiseFormat(out *outbox) {
	if s.raise.wanted <= s.super.format || s.raise.busy || s.closed || s.failed != nil {
		return
	}
	s.raise.busy = true
	format, second := s.raise.wanted, disk.Aligned(blockBytes)
	out.ops = append(out.ops, &disk.Op{Kind: disk.Sync, Done: func(err error) {
		if err != nil {
			s.failSuper(err)
		}
		s.disk.Submit(&disk.Op{Kind: disk.Read, Direct: true, Off: blockBytes, Bufs: [][]byte{second}, Done: func(err error) {
			if err != nil {
				checkDisk(s.disk, 0, func(err error) { s.raiseWithoutSecond(format, err) })
				return
			}
			_, err = decodeSuper(second)
			s.raiseOn(format, s.newSupers(format, err != nil))
		}})
	}})
}

// raiseWithoutSecond continues the upgrade if the other superblock is intact, and otherwise leaves it to
// the next request or tick.
func (s *Store) raiseWithoutSecond(format uint32, diskErr error) {
	if diskErr == nil {
		s.raiseOn(format, s.newSupers(format, true))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.raise.busy = false
	s.cond.Broadcast()
}

// newSupers returns the operations that write both superblocks with the new format.
func (s *Store) newSupers(format uint32, secondFirst bool) (ops []*disk.Op) {
	p := s.super // only the holder of raise.busy changes it
	p.format = format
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
func (s *Store) raiseOn(format uint32, ops []*disk.Op) {
	var out outbox
	s.mu.Lock()
	switch {
	case s.closed || s.failed != nil:
		s.raise.busy = false
	case len(ops) == 0:
		s.raise = formatUpgrade{} // a request that needs a newer format asks again
		s.super.format = format
		s.proceed(&out)
	default:
		ops[0].Done = func(err error) {
			if err != nil {
				s.failSuper(err)
			}
			s.raiseOn(format, ops[1:])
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
