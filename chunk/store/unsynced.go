package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// The unsynced end of the log.
//
// The last process may have seen a write-back fail, and may have been killed before it could
// record that. What it wrote after its last successful sync is then readable from the page
// cache without being on the disk (disk.Persist). So every opening distrusts all batches above
// the highest durable mark:
//
//  1. What the cache still has is written to the disk. No acknowledged write is lost.
//  2. What the cache has dropped is lost. A missing batch is a gap below bound, which replay
//     finds; a batch without its data is found by firstLost. Both are damage. If the last
//     batches are missing, only the record beside the store can tell (chunk/mount).

// unsynced is a batch that no durable mark covers.
type unsynced struct {
	tail
	blocks  uint32 // with its first one
	opening uint32
}

// persistUnsynced lists those batches, and makes sure that the opening's sync covers them. So it
// does for the blocks before the log, such as the superblocks, which have no marks.
func (s *Store) persistUnsynced(c *course) error {
	durable := uint64(0)
	for i, u := range slices.Backward(c.uses) {
		if i+1 < len(c.uses) && c.uses[i+1].gen-1 <= durable {
			break
		}
		err := s.scan(&c.w, u, func(h *batchHead, at uint32, _ []byte) error {
			durable = max(durable, h.durable)
			c.unsynced = append(c.unsynced, unsynced{tail{u.seg, h.lsn, at}, 1 + uint32(h.blocks), u.opening})
			return nil
		})
		if err != nil {
			return err
		}
	}
	c.unsynced = slices.DeleteFunc(c.unsynced, func(b unsynced) bool { return b.lsn <= durable })
	slices.SortFunc(c.unsynced, func(a, b unsynced) int { return cmp.Compare(a.lsn, b.lsn) })

	extents := []disk.Extent{{Len: offset(logStart)}}
	for _, b := range c.unsynced {
		e := disk.Extent{Off: offset(s.base(b.seg) + b.at), Len: offset(b.blocks)}
		if last := &extents[len(extents)-1]; last.Off+last.Len == e.Off {
			last.Len += e.Len
		} else {
			extents = append(extents, e)
		}
	}
	if err := disk.Persist(s.disk, extents...); err != nil {
		return status.Errorf(status.IO, "write what a failed sync left in the page cache: %w", err)
	}
	return nil
}

// firstLost returns the first unsynced batch that the log knows to have been written and whose
// data is not there. Batches of earlier openings were judged by the opening after them.
func (s *Store) firstLost(c *course) (lsn uint64, found bool) {
	c.w.count = 0
	for _, u := range c.unsynced {
		if u.lsn > c.bound || u.lsn >= c.cut || u.opening < c.head.opening {
			continue
		}
		if h, b, ok := s.valid(&c.w, u.seg, u.at); ok && !s.intactData(&c.w, u.seg, u.at, b, &h) {
			return u.lsn, true
		}
	}
	return 0, false
}
