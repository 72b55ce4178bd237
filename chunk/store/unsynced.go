package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file recovers the unsynced end of the log.
//
// The previous process may have seen a writeback fail and been killed before it could record that.
// What it wrote after its last successful sync is then readable from the page cache without being
// on the disk (see disk.Persist). Every Open therefore distrusts all batches above the highest
// durable mark:
//
//  1. Data that is still cached is written to the disk, so no acknowledged write is lost. It must
//     match its checksum, because the cache also keeps the result of a bad read.
//  2. Data that the cache has evicted is lost. A missing batch is a gap below bound, which
//     replay finds, and firstLost finds a batch without its data. Both are damage. If the
//     last batches are missing, only the store's external record shows it (chunk/mount).

// unsynced is a batch that no durable mark covers.
type unsynced struct {
	tail
	blocks  uint32 // including its first block
	opening uint32
	batch   found
}

// persistUnsynced lists the unsynced batches and ensures that Open's sync covers them.
func (s *Store) persistUnsynced(c *recovery) error {
	durable := uint64(0)
	for i, u := range slices.Backward(c.uses) {
		if i+1 < len(c.uses) && c.uses[i+1].gen-1 <= durable {
			break
		}
		err := s.scan(&c.w, u, func(h *batchHead, at uint32, b []byte) error {
			durable = max(durable, h.durable)
			c.unsynced = append(c.unsynced, unsynced{tail{u.seg, h.lsn, at}, 1 + uint32(h.blocks), u.opening, newFound(h, at, b)})
			return nil
		})
		if err != nil {
			return err
		}
	}
	c.unsynced = slices.DeleteFunc(c.unsynced, func(b unsynced) bool { return b.lsn <= durable })
	slices.SortFunc(c.unsynced, func(a, b unsynced) int { return cmp.Compare(a.lsn, b.lsn) })

	var extents []disk.Extent
	for _, b := range c.unsynced {
		e := disk.Extent{Off: offset(s.locate(b.seg, b.at)), Len: offset(b.blocks)}
		if n := len(extents); n > 0 && extents[n-1].Off+extents[n-1].Len == e.Off {
			extents[n-1].Len += e.Len
		} else {
			extents = append(extents, e)
		}
	}
	return s.persist(func(loc uint64, b []byte) bool { return s.intactUnsynced(c, loc, b) }, extents...)
}

// intactUnsynced reports whether b is the right content for a block of an unsynced batch.
func (s *Store) intactUnsynced(c *recovery, loc uint64, b []byte) bool {
	u := &c.unsynced[slices.IndexFunc(c.unsynced, func(u unsynced) bool { return loc-u.batch.h.at < uint64(u.blocks) })]
	if loc == u.batch.h.at {
		h, ok := s.batchAt(b, u.seg, u.at)
		return ok && h == u.batch.h
	}
	return holdsDiskBlock(u.batch.b, &u.batch.h, uint32(loc-u.batch.h.at-1), b)
}

// endsWithChecksum reports whether one of the blocks before the log is intact.
func endsWithChecksum(_ uint64, b []byte) bool {
	return le.Uint32(b[blockBytes-4:]) == wire.Checksum(b[:blockBytes-4])
}

// intactWrites is a disk that skips the write of a block unless it is intact.
type intactWrites struct {
	disk.Disk
	intact func(loc uint64, b []byte) bool
}

func (d intactWrites) Submit(op *disk.Op) {
	if op.Kind == disk.Write && !d.intact(uint64(op.Off/blockBytes), op.Bufs[0]) {
		op.Done(nil)
		return
	}
	d.Disk.Submit(op)
}

// persist ensures that Open's sync covers the intact blocks that reads of the extents return.
func (s *Store) persist(intact func(loc uint64, b []byte) bool, extents ...disk.Extent) error {
	if d, ok := s.disk.(disk.Prefetcher); ok { // they are read piece by piece, here and in survey
		for _, e := range extents {
			d.Prefetch(e.Off, e.Len)
		}
	}
	if err := disk.Persist(intactWrites{s.disk, intact}, extents...); err != nil {
		return status.Errorf(status.IO, "write what a failed sync left in the page cache: %w", err)
	}
	return nil
}

// firstLost returns the first unsynced batch that the log records as written, but whose data is
// missing. Batches of earlier openings were already checked by the Open that followed them.
func (s *Store) firstLost(c *recovery) (lsn uint64, found bool) {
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
