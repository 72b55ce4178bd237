package store

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// This file recovers the unsynced end of the log.
//
// The previous process may have seen a writeback fail and been killed before it could record that.
// What it wrote after its last successful sync is then readable from the page cache without being
// on the disk (see disk.Persist). Every Open therefore distrusts all batches above the highest
// durable mark:
//
//  1. Data that is still cached is written to the disk, so no acknowledged write is lost.
//  2. Data that the cache has evicted is lost. A missing batch is a gap below bound, which
//     replay finds, and firstLost finds a batch without its data. Both are damage. If the
//     last batches are missing, only the store's external record shows it (chunk/mount).

// unsynced is a batch that no durable mark covers.
type unsynced struct {
	tail
	blocks  uint32 // including its first block
	opening uint32
}

// persistUnsynced lists the unsynced batches and ensures that Open's sync covers them.
func (s *Store) persistUnsynced(c *recovery) error {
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

	var extents []disk.Extent
	for _, b := range c.unsynced {
		e := disk.Extent{Off: offset(s.locate(b.seg, b.at)), Len: offset(b.blocks)}
		if n := len(extents); n > 0 && extents[n-1].Off+extents[n-1].Len == e.Off {
			extents[n-1].Len += e.Len
		} else {
			extents = append(extents, e)
		}
	}
	return s.persist(extents...)
}

// persist ensures that Open's sync covers what reads of the extents return.
func (s *Store) persist(extents ...disk.Extent) error {
	if d, ok := s.disk.(disk.Prefetcher); ok { // they are read piece by piece, here and in survey
		for _, e := range extents {
			d.Prefetch(e.Off, e.Len)
		}
	}
	if err := disk.Persist(s.disk, extents...); err != nil {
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

// checkUnreadableEnd reports damage if the log may continue in a block that could not be read. No mark
// covers the last batches, although they may have been flushed.
func (s *Store) checkUnreadableEnd(c *recovery) {
	if c.damage != "" || c.closed || len(c.chain) == 0 {
		return
	}
	last := c.chain[len(c.chain)-1].seg
	for _, loc := range slices.Sorted(maps.Keys(c.w.unreadable)) {
		if loc < logStart {
			continue
		}
		g := s.segOf(loc)
		at := uint32(loc - s.base(g))
		var lost bool
		if g == last { // the next batch or its data
			h, _, ok := s.valid(&c.w, g, min(g.tail, s.super.segBlocks-1))
			lost = at == g.tail || ok && h.lsn == c.cut && at > g.tail && at <= g.tail+uint32(h.blocks)
		} else { // the next segment, which is started only when the last one is full
			started := slices.ContainsFunc(c.uses, func(u use) bool { return u.seg == g && u.gen >= c.cut })
			lost = started || g.state == segFree && at == 0 && s.super.full(last.tail)
		}
		if lost {
			c.damage = fmt.Sprintf("the log may continue in block %d of segment %d, which cannot be read", at, g.n)
			return
		}
	}
}
