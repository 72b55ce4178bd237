// This file answers a writer whose guest waits because a store is full. That does not depend on the
// rebalancing mode or its budget: the alternative is an error for the guest, or a lost replica.

package leader

import (
	"bytes"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A target must have space for the replica, and for this part of a chunk more.
const evictionMargin = 16

// isEviction reports whether a writer asks for any store that can take a replica from a full one.
func isEviction(mv *pb.ChunkMove) bool {
	return mv.Step == pb.ChunkMove_PLAN && mv.Wish && len(mv.To) == 0
}

// placeEvictions returns a planned move for each request, or a move that changes nothing.
func (t *Term) placeEvictions(kv state.KV, v *pb.Volume, asked []*pb.ChunkMove, now time.Duration) (out []*pb.ChunkMove) {
	stores, chunks := t.storeViews(kv, v, now), map[uint32]*pb.Chunk{}
	t.relocations.used(stores)
	for _, mv := range asked {
		if chunks[mv.Index] == nil {
			chunks[mv.Index] = state.ChunkAt(kv, v.Id, mv.Index)
		}
		c := chunks[mv.Index]
		size := occupiedBy(v, mv, stores)
		to := refuge(kv, v, c, mv, size, stores)
		if to == nil {
			out = append(out, &pb.ChunkMove{Index: mv.Index, Step: pb.ChunkMove_CANCEL})
			continue
		}
		to.Space.Arriving += size
		c.Filling = append(c.Filling, &pb.Filling{Store: to.ID[:], Replaces: mv.From}) // for the chunk's other full stores
		t.relocations.add(v.Id, &pb.ChunkWish{Index: mv.Index, From: mv.From, To: bytes.Clone(to.ID[:])}, size, now)
		out = append(out, &pb.ChunkMove{Index: mv.Index, From: mv.From, To: to.ID[:], Wish: true})
	}
	return out
}

// occupiedBy estimates the space of the replica that mv names.
func occupiedBy(v *pb.Volume, mv *pb.ChunkMove, stores []StoreView) uint64 {
	if i := slices.IndexFunc(stores, func(s StoreView) bool { return bytes.Equal(s.ID[:], mv.From) }); i >= 0 && state.Compressible(v) {
		return stores[i].Space.occupies(mv.StoredBytes)
	}
	return mv.StoredBytes
}

// refuge returns the best store with space for the replica that mv names, or nil. That is the emptiest,
// with a preference for healthy disks of the same class, and for the guest's host.
func refuge(kv state.KV, v *pb.Volume, c *pb.Chunk, mv *pb.ChunkMove, size uint64, stores []StoreView) (best *StoreView) {
	isFrom := func(id []byte) bool { return bytes.Equal(id, mv.From) }
	if c == nil || !slices.ContainsFunc(c.Stores, isFrom) || slices.ContainsFunc(c.Filling, func(f *pb.Filling) bool { return isFrom(f.Replaces) }) {
		return nil
	}
	allowed, slow, least := mayHold(kv, v, c, mv.From), onSlow(kv, c, mv.From), 0.0
	for i, s := range stores {
		cost := s.Space.FillWith(size + v.ChunkBytes/evictionMargin)
		if !s.Space.Known { // the leader is new; the writer cancels the move if this store is full too
			cost = 1
		}
		if cost > 1 || !s.Up || s.Drained || s.UsedBytes >= s.CapacityBytes || !allowed(s) {
			continue
		}
		switch {
		case s.SlowIO:
			cost += 2
		case s.Slow != slow:
			cost++
		case s.Host == v.HolderHost && 100*cost < state.PoolNotice:
			cost--
		}
		if best == nil || cost < least {
			best, least = &stores[i], cost
		}
	}
	return best
}
