// This file chooses the target stores for new replicas of existing chunks.

package leader

import (
	"bytes"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// placeCopies chooses a store for each planned replica. The store must be up, be in sync or not yet
// a member, and be in a failure domain that the chunk does not use. A move that placement requested
// keeps its store if that qualifies. Moves without a store are dropped, and if none remain the
// error is status.NoSpace.
func (t *Term) placeCopies(kv state.KV, op *pb.MoveChunks, now time.Duration) error {
	v := state.VolumeByID(kv, op.VolumeId)
	if v == nil || len(op.Moves) > state.MaxMoves {
		return nil // the state machine reports the error
	}
	var asked, evictions []*pb.ChunkMove
	current := v.Epoch == op.Epoch && v.Revision == op.Revision
	for _, mv := range op.Moves {
		if current && isEviction(mv) {
			evictions = append(evictions, mv)
		} else {
			asked = append(asked, mv)
		}
	}
	op.Moves = asked
	err := PlaceMoves(kv, t.cfg.Placer, v, op, t.storeViews(kv, v, now))
	if current && t.relocations.observe(v.Id, asked, op.Moves, now) && v.Maintenance {
		t.maintenance.endPause(v.Id)
	}
	if len(evictions) > 0 { // first, so that no other move takes their failure domains
		op.Moves, err = append(t.placeEvictions(kv, v, evictions, now), op.Moves...), nil
	}
	return err
}

// PlaceMoves chooses among stores for each replica of v that op plans, and adds the replica to that
// store's usage. A Term does this for the commands that it prepares.
func PlaceMoves(kv state.KV, placer Placer, v *pb.Volume, op *pb.MoveChunks, stores []StoreView) error {
	var kept []*pb.ChunkMove
	var last error
	layouts := state.SomeLayouts(kv, v.Id)
	for _, mv := range op.Moves {
		if mv.Step != pb.ChunkMove_PLAN {
			kept = append(kept, mv)
			continue
		}
		c := state.ChunkAt(kv, v.Id, mv.Index)
		if c == nil {
			continue
		}
		if mv.Wish {
			suits := func(s StoreView) bool { // the chunk and the store may have filled since the plan
				return bytes.Equal(s.ID[:], mv.To) && (!s.Space.Known || s.Space.Live+v.ChunkBytes <= s.Space.Limit)
			}
			if !slices.ContainsFunc(placesFor(kv, v, c, mv.From, stores), suits) {
				mv = &pb.ChunkMove{Index: mv.Index, Step: pb.ChunkMove_CANCEL} // a cancel without a store changes nothing and returns the chunk's state
			}
			kept = append(kept, mv)
			continue
		}
		prefer := ""
		if !v.Maintenance { // a guest on that host reads it
			prefer = v.HolderHost
		}
		req := ChunkRequest{Volume: ids.VolumeID(v.Id), Count: 1, Replicas: 1, ChunkBytes: v.ChunkBytes, PreferHost: prefer, Slow: onSlow(kv, c, mv.From), Stores: preferSuccessor(kv, mv.From, placesFor(kv, v, c, mv.From, stores))}
		staying := stayingStores(c, mv.From)
		req.Layouts = completions(layouts, staying, mv.From)
		places, err := placer.PlaceChunks(req)
		if err != nil || len(places) != 1 || len(places[0]) != 1 {
			last = err
			continue
		}
		to := places[0][0]
		mv.To, layouts = bytes.Clone(to[:]), append(layouts, append(staying, to))
		for i := range stores {
			if stores[i].ID == to {
				stores[i].UsedBytes += v.ChunkBytes // account for it in this command's later moves
			}
		}
		kept = append(kept, mv)
	}
	if op.Moves = kept; len(kept) == 0 {
		return status.Errorf(status.NoSpace, "no store can take another replica of the chunks of volume %s: every host with free space already has one (%w)", v.Name, last)
	}
	return nil
}

// stayingStores returns the stores that keep a chunk when its replica on from moves.
func stayingStores(c *pb.Chunk, from []byte) (out []ids.StoreID) {
	for _, b := range c.Stores {
		if id, err := ids.StoreIDFromBytes(b); err == nil && !bytes.Equal(b, from) {
			out = append(out, id)
		}
	}
	return out
}

// completions returns, as layouts of one, the stores that form one of the layouts with those that stay. A
// layout that is making the same move still has from.
func completions(layouts [][]ids.StoreID, staying []ids.StoreID, from []byte) (out [][]ids.StoreID) {
	for _, layout := range layouts {
		if slices.ContainsFunc(staying, func(id ids.StoreID) bool { return !slices.Contains(layout, id) }) {
			continue
		}
		others := slices.DeleteFunc(slices.Clone(layout), func(id ids.StoreID) bool { return slices.Contains(staying, id) || bytes.Equal(id[:], from) })
		if len(others) == 1 {
			out = append(out, others)
		}
	}
	return out
}

// preferSuccessor narrows the places for a replica to the store that replaces from, if it is one of
// them.
func preferSuccessor(kv state.KV, from []byte, places []StoreView) []StoreView {
	next := state.StoreByID(kv, from).GetSuccessor()
	if i := slices.IndexFunc(places, func(s StoreView) bool { return bytes.Equal(s.ID[:], next) }); i >= 0 {
		return places[i : i+1]
	}
	return places
}

// onSlow reports whether the replica being replaced, or else the chunk's first replica, is on a
// slow store.
func onSlow(kv state.KV, c *pb.Chunk, from []byte) bool {
	if len(from) == 0 && len(c.Stores) > 0 {
		from = c.Stores[0]
	}
	return state.ClassOf(state.StoreByID(kv, from)) == state.ClassSlow
}

// takesCopies reports whether a store may receive replicas of existing chunks. The last tenth of
// its capacity is reserved for guests' writes.
func (s *StoreView) takesCopies() bool {
	return s.Up && !s.Drained && s.UsedBytes < s.CapacityBytes-s.CapacityBytes/10
}

// placesFor returns the stores that may receive a replica of c in place of the one on from.
func placesFor(kv state.KV, v *pb.Volume, c *pb.Chunk, from []byte, stores []StoreView) []StoreView {
	allowed := mayHold(kv, v, c, from)
	var out []StoreView
	for _, s := range stores {
		if s.takesCopies() && allowed(s) {
			out = append(out, s)
		}
	}
	return out
}

// mayHold returns a test of whether the rules of replication let a store replace from in c.
func mayHold(kv state.KV, v *pb.Volume, c *pb.Chunk, from []byte) func(StoreView) bool {
	taken := map[string]bool{}
	take := func(id []byte) {
		if !bytes.Equal(id, from) {
			taken[state.Label(state.HostByName(kv, state.StoreByID(kv, id).GetHost()), v.Domain)] = true
		}
	}
	for _, id := range c.Stores {
		take(id)
	}
	for _, f := range c.Filling {
		take(f.Store)
	}
	return func(s StoreView) bool {
		return !taken[s.Domain] && (!s.Member || s.InSync) && !bytes.Equal(s.ID[:], from) && !state.HasOrphan(kv, s.ID[:], v.Id, c.Id)
	}
}
