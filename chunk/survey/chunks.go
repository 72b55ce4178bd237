// This file reconstructs a volume's chunk map.

package survey

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// chunk is a chunk known to the backup or to a store.
type chunk struct {
	id       uint64
	index    *uint32    // nil if its position in the volume is unknown
	backup   *pb.Chunk  // nil if it was allocated after the backup
	replicas []*replica // non-empty replicas, the most complete first
	dropped  []*Store   // stores that remember dropping it
	stores   []*Store   // its stores in the new chunk map
	// undecided is set if only a recovery, which compares the replicas block by block, finds all
	// flushed writes.
	undecided bool
}

func (c *chunk) newest() (v ids.Version) {
	for _, r := range c.replicas {
		v = max(v, r.newest)
	}
	return v
}

// digestOn returns the digest of the chunk's replica on a store, or 0 if there is none.
func (c *chunk) digestOn(st *Store) uint64 {
	for _, r := range c.replicas {
		if r.store == st {
			return r.digest
		}
	}
	return 0
}

func (c *chunk) mapped(st *Store) bool {
	return slices.ContainsFunc(c.backup.GetStores(), func(id []byte) bool { return string(id) == string(st.ID[:]) })
}

// chunkLayer names one layer of one chunk.
type chunkLayer struct {
	chunk uint64
	layer uint32
}

// mergedLayers returns the layers that some replica has finished merging, upward or downward.
func (s *survey) mergedLayers() map[chunkLayer]bool {
	merged := map[chunkLayer]bool{}
	newest := map[uint64]map[uint32]uint64{} // by chunk and deleted layer, on any replica
	s.eachHeld(func(chunk uint64, l *pb.LayerSurvey) {
		if s.layers[l.Id].into == 0 {
			return
		}
		if newest[chunk] == nil {
			newest[chunk] = map[uint32]uint64{}
		}
		newest[chunk][l.Id] = max(newest[chunk][l.Id], l.Newest)
		if l.Entries == 0 {
			merged[chunkLayer{chunk, l.Id}] = true
		}
	})
	emptied := maps.Clone(merged)
	s.eachHeld(func(chunk uint64, l *pb.LayerSurvey) { // only a merge puts a layer's versions into an older one
		for below, version := range newest[chunk] {
			if below < l.Id && l.Entries > 0 && version >= l.Newest && !emptied[chunkLayer{chunk, below}] {
				merged[chunkLayer{chunk, l.Id}] = true
			}
		}
	})
	return merged
}

// eachHeld calls f for each existing layer of each chunk on each store.
func (s *survey) eachHeld(f func(chunk uint64, l *pb.LayerSurvey)) {
	for _, st := range s.Stores {
		for _, held := range st.Has.GetChunks() {
			for _, l := range held.Layers {
				if s.layers[l.Id] != nil {
					f(held.Id, l)
				}
			}
		}
	}
}

// collectChunks lists all chunks by id.
func (s *survey) collectChunks() []*chunk {
	all := map[uint64]*chunk{}
	for _, c := range s.Chunks {
		all[c.Id] = &chunk{id: c.Id, index: &c.Index, backup: c}
	}
	merged := s.mergedLayers()
	for _, st := range s.Stores {
		for _, held := range st.Has.GetChunks() {
			c := cmp.Or(all[held.Id], &chunk{id: held.Id})
			all[c.id], c.index = c, cmp.Or(c.index, held.Index)
			r := &replica{store: st, layers: held.Layers}
			for _, l := range held.Layers {
				if s.layers[l.Id] == nil {
					continue
				}
				r.entries, r.digest, r.newest = r.entries+uint64(l.Entries), r.digest+l.Digest, max(r.newest, ids.Version(l.Newest))
				if merged[chunkLayer{held.Id, l.Id}] {
					continue
				}
				if r.unmerged += uint64(l.Entries); s.layers[l.Id].into != 0 {
					r.deleted = append(r.deleted, ids.Version(l.Newest))
				}
			}
			if r.entries > 0 {
				c.replicas = append(c.replicas, r)
			} else if len(held.Layers) == 0 {
				c.dropped = append(c.dropped, st)
			}
		}
	}
	if c, index := all[s.Header.GetChunkId()], uint32(ids.HeaderChunk); c != nil && *cmp.Or(c.index, &index) == index {
		c.index = &index
	} else {
		s.Header = nil // guest data that looks like a header
	}
	for _, c := range all {
		agreeing := map[uint64]int{} // decides if a disk has silently lost a write
		for _, r := range c.replicas {
			agreeing[r.digest]++
		}
		slices.SortStableFunc(c.replicas, func(a, b *replica) int {
			return cmp.Or(mostCompleteFirst(a, b), agreeing[b.digest]-agreeing[a.digest])
		})
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *chunk) int { return cmp.Compare(a.id, b.id) })
}

// findChunks builds the new chunk map.
func (s *survey) findChunks() ([]*chunk, error) {
	byIndex, unplaced := map[uint32]*chunk{}, 0
	for _, c := range s.collectChunks() {
		switch {
		case c.backup == nil && (len(c.replicas) == 0 || c.id <= s.Volume.CutUpto): // empty, or cut off before the backup
		case c.index == nil:
			unplaced++
		case c.backup == nil && *c.index == uint32(ids.HeaderChunk) && s.Header == nil && s.Volume.WrappedBy == "": // no data was encrypted with this header
		case byIndex[*c.index] == nil || c.newest() > byIndex[*c.index].newest(): // the older chunk was cut off by a shrink
			byIndex[*c.index] = c
		}
	}
	if unplaced > 0 {
		if s.OriginGone && !s.Force {
			return nil, s.refuse("it was flattened after the backup, and its stores do not know where %d of its new chunks belong; restore a newer backup, or use --force to have them read as zeros", unplaced)
		}
		s.note("%d chunks that an older version allocated after the backup cannot be placed: what was written to them is missing, and stays on the stores", unplaced)
	}
	var out []*chunk
	for _, index := range slices.Sorted(maps.Keys(byIndex)) {
		c := byIndex[index]
		for _, step := range []func(*chunk) error{s.compareBlocks, s.place, s.checkGaps} {
			if err := step(c); err != nil {
				return nil, err
			}
		}
		out = append(out, c)
	}
	return out, nil
}

// recordChunks adds the chunks whose stores differ from the backup to the result.
func (s *survey) recordChunks(chunks []*chunk) {
	for _, c := range chunks {
		if len(c.stores) == len(c.backup.GetStores()) && !slices.ContainsFunc(c.stores, func(st *Store) bool { return !c.mapped(st) }) {
			continue
		}
		index := *c.index
		found := &pb.Chunk{Index: index, Id: c.id}
		for _, st := range c.stores {
			found.Stores = append(found.Stores, st.ID[:])
		}
		s.Found.Chunks = append(s.Found.Chunks, found)
		if start := uint64(index) * s.Volume.ChunkBytes; c.backup == nil && index != uint32(ids.HeaderChunk) && start >= s.Volume.SizeBytes {
			s.Found.SizeBytes = start + s.Volume.ChunkBytes
		}
	}
}

// place chooses the stores of a chunk.
func (s *survey) place(c *chunk) error {
	for _, st := range s.Stores {
		if c.mapped(st) && !st.Removed && !slices.Contains(c.dropped, st) {
			c.stores = append(c.stores, st)
		}
	}
	if len(c.replicas) == 0 {
		return s.checkEmpty(c)
	}
	moved := slices.ContainsFunc(c.replicas, func(r *replica) bool { return !c.mapped(r.store) }) ||
		slices.ContainsFunc(c.stores, func(st *Store) bool { return !st.Silent && c.digestOn(st) == 0 })
	if !moved {
		return nil
	}
	// Some of these replicas may be incomplete, or left behind by a move, although their store is
	// in sync. An attach would not notice that, so only those equal to the most complete one are
	// used, and those that may have flushed writes which it lacks.
	best := s.bestReplica(c)
	c.stores = nil
	for _, mapped := range []bool{true, false} {
		for _, r := range c.replicas {
			if r.newest <= best.newest && r.entries > best.entries && r.unmerged > best.unmerged && !r.incomplete && !s.Force { // best may be an unfinished copy
				return s.refuseMoved(c, best, r)
			}
			if c.mapped(r.store) == mapped && r.digest == best.digest && s.fits(c, r.store) {
				c.stores = append(c.stores, r.store)
			}
		}
	}
	s.placeDivergent(c, best)
	for _, r := range c.replicas {
		if c.mapped(r.store) && s.stillLate(r.store) && !slices.Contains(c.stores, r.store) { // it stays beside its successor
			c.stores = append(c.stores, r.store)
		}
	}
	return nil
}

// placeDivergent adds the replicas that may have flushed writes which best lacks. They may also be
// orphans or unfinished copies, which an attach must not trust.
func (s *survey) placeDivergent(c *chunk, best *replica) {
	var unused *Store
	for _, r := range c.replicas {
		switch {
		case !r.divergesFrom(best) || slices.ContainsFunc(c.replicas, r.outdatedBy):
		case s.fits(c, r.store):
			c.stores, c.undecided = append(c.stores, r.store), true
		default:
			unused = r.store
		}
	}
	if unused != nil && !c.undecided && len(c.stores) < int(s.Volume.Replicas) { // a full set of equal replicas includes one that was in sync
		s.note("the replica of chunk %d on store %s is not used, because its failure domain has a newer one; if that one was resyncing, it lacks some writes", *c.index, unused.ID.Short())
	}
}

// fits reports whether a chunk needs another replica, and has none in the store's failure domain.
func (s *survey) fits(c *chunk, st *Store) bool {
	return len(c.stores) < int(s.Volume.Replicas) && !slices.ContainsFunc(c.stores, func(o *Store) bool { return o.Domain == st.Domain })
}

// bestReplica returns the most complete replica that is not outdated. It prefers one whose store can
// be in sync.
func (s *survey) bestReplica(c *chunk) *replica {
	var doubtful *replica
	for _, r := range c.replicas {
		switch {
		case slices.ContainsFunc(c.replicas, r.outdatedBy):
		case s.mayBeInSync(r.store):
			return r
		case doubtful == nil:
			doubtful = r
		}
	}
	return cmp.Or(doubtful, c.replicas[0])
}

// checkEmpty distinguishes a chunk of the backup that has no data (after a rollback, for example)
// from one whose data is unreachable.
func (s *survey) checkEmpty(c *chunk) error {
	cut := *c.index != uint32(ids.HeaderChunk) && uint64(*c.index)*s.Volume.ChunkBytes >= s.Volume.SizeBytes
	if len(c.stores) > 0 || cut || s.Force {
		return nil
	}
	return s.refuse("chunk %d is on no store: it was cut off by a shrink, or moved to a host that has not started yet; start all hosts, or use --force to have the chunk read as zeros", *c.index)
}
