// This file derives from heartbeats how much space the stores have left, and which chunks they could give up.

package leader

import (
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	sampleChunks  = 64      // taken from one store's heartbeat
	sampleStores  = 256     // examined per plan
	trivialBytes  = 1 << 20 // a smaller chunk is worth moving only if that is a usual size on its store
	evenFromShare = 10      // percent; in the mode follow, stores are not evened out while all are emptier
)

// StoreSpace is a store's space as its users experience it. Unlike the capacity, it allows for the store's
// reserves, its file system and its host's memory.
type StoreSpace struct {
	Known    bool   // its host has reported it
	Live     uint64 // bytes that its data occupies
	Saved    uint64 // by compression
	Limit    uint64 // the value of Live at which it takes no new blocks
	Arriving uint64 // bytes of pending moves that Live may not include yet
	Leaving  uint64 // bytes of pending moves that Live may still include
	Expected uint64 // the part of its chunks' unwritten space that counts for the placement of new chunks

	FileSystem   uint64 // under a thin store; 0 for others
	ByFileSystem bool   // that sets the limit

	at time.Duration // of the heartbeat
}

// FillWith returns the highest fill level that the store may have after its pending moves and one more.
func (s StoreSpace) FillWith(bytes uint64) float64 {
	return float64(s.Live+s.Arriving+bytes) / float64(max(s.Limit, 1))
}

// FillWithout returns the lowest fill level that the store may have after its pending moves and one more.
func (s StoreSpace) FillWithout(bytes uint64) float64 {
	return float64(s.Live-min(s.Live, s.Leaving+bytes)) / float64(max(s.Limit, 1))
}

// occupies estimates what so many bytes of the store's data occupy, there or on a store that they move to.
func (s StoreSpace) occupies(stored uint64) uint64 {
	if s.Saved == 0 {
		return stored
	}
	return uint64(float64(stored) * float64(s.Live) / float64(s.Live+s.Saved))
}

func spaceOf(u *pb.StoreUsage) StoreSpace {
	if u.GetCapacityBytes() == 0 {
		return StoreSpace{}
	}
	s := StoreSpace{Known: true, Live: u.LiveBytes, Saved: u.SavedBytes, Limit: u.CapacityBytes - u.CapacityBytes/20, FileSystem: u.FileSystem, ByFileSystem: u.RoomBelow}
	if u.RoomBytes != nil {
		s.Limit = u.LiveBytes + *u.RoomBytes
	}
	if u.UsableBytes > 0 {
		s.Limit = min(s.Limit, u.UsableBytes)
	}
	return s
}

// contents is what a heartbeat says about the chunks of its stores, by 16-byte store id.
type contents struct {
	samples map[string][]*pb.StoredChunk
	chunks  map[string]uint64 // including those placed since; guarded by Term.mu
}

func contentsOf(reports []*pb.StoreContents) contents {
	c := contents{map[string][]*pb.StoredChunk{}, map[string]uint64{}}
	for _, r := range reports {
		c.samples[string(r.Store)], c.chunks[string(r.Store)] = r.Sample[:min(len(r.Sample), sampleChunks)], r.Chunks
	}
	return c
}

// space returns a store's space for v. b may be nil. Most chunks never fill, so half of their unwritten space is
// expected, and none while the store would stay half empty with all of it.
func (t *Term) space(b *beat, store []byte, v *pb.Volume) StoreSpace {
	if b == nil {
		return StoreSpace{}
	}
	s := spaceOf(usageFor(v, b.usage[string(store)]))
	t.mu.Lock()
	allocated := s.occupies(b.contents.chunks[string(store)] * v.ChunkBytes)
	t.mu.Unlock()
	if s.at = b.at; s.Known && allocated > max(s.Live, s.Limit/2) {
		s.Expected = min((allocated-s.Live)/2, allocated-s.Limit/2)
	}
	return s
}

// notePlaced counts new chunks until the next heartbeats include them.
func (t *Term) notePlaced(stores []StoreView, places [][]ids.StoreID) {
	count := map[ids.StoreID]uint64{}
	for _, id := range slices.Concat(places...) {
		count[id]++
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range stores {
		if b := t.hosts[s.Host]; count[s.ID] > 0 && b != nil && b.contents.chunks != nil {
			b.contents.chunks[string(s.ID[:])] += count[s.ID]
		}
	}
}

// nearlyEmpty reports whether all stores are. It does not read the state.
func (t *Term) nearlyEmpty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.hosts {
		for _, u := range b.usage {
			if 100*spaceOf(u).FillWith(0) >= evenFromShare {
				return false
			}
		}
	}
	return true
}

// offer is a chunk that a store has listed.
type offer struct {
	*pb.StoredChunk
	occupied uint64 // if it compresses like the store's other data
}

// offered returns the chunks that stores have listed, by volume. complete is false if a host is too old to
// list any, or does not know their indices.
func (t *Term) offered(stores []StoreView, now time.Duration) (byVolume map[uint64][]offer, complete bool) {
	byVolume, complete = map[uint64][]offer{}, true
	first := int(now/time.Millisecond) % max(len(stores), 1)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range slices.Concat(stores[first:], stores[:first])[:min(len(stores), sampleStores)] {
		b := t.hosts[s.Host]
		if !s.Up || b == nil || s.Space.Live == 0 {
			continue
		}
		sample, listed := b.contents.samples[string(s.ID[:])]
		complete = complete && listed
		least := min(trivialBytes, s.Space.Live/max(b.contents.chunks[string(s.ID[:])], 1)/2)
		for _, c := range sample {
			if complete = complete && c.Index != nil; c.Index != nil && c.Bytes >= least {
				byVolume[c.VolumeId] = append(byVolume[c.VolumeId], offer{c, s.Space.occupies(c.Bytes)})
			}
		}
	}
	return byVolume, complete
}

// stored implements Picture.Stored. Where the stores' lists do not suffice, it adds the volumes of sample,
// whose chunks count as full.
func (t *Term) stored(kv state.KV, stores []StoreView, sample func() []VolumeView, now time.Duration) (out []VolumeView) {
	if now < t.cfg.Since+upFor { // stores that have not reported yet look empty
		return nil
	}
	offered, complete := t.offered(stores, now)
	for _, id := range slices.Sorted(maps.Keys(offered)) {
		v := state.VolumeByID(kv, id)
		if !t.mayRebalance(v, now) {
			continue
		}
		view, at := volumeView(kv, v)
		seen := map[uint32]int{} // by index, the position in view.Chunks
		for _, o := range offered[id] {
			bytes := o.Bytes
			if state.Compressible(v) {
				bytes = o.occupied
			}
			if i, ok := seen[*o.Index]; ok { // an out-of-sync replica may be smaller
				view.Chunks[i].Bytes = max(view.Chunks[i].Bytes, bytes)
			} else if c := state.ChunkAt(kv, id, *o.Index); c != nil && c.Id == o.Id {
				chunk := t.usedChunk(v, c, at, nil)
				chunk.Bytes, seen[c.Index] = bytes, len(view.Chunks)
				view.Chunks = append(view.Chunks, chunk)
			}
		}
		t.warmth(&view, now)
		out = append(out, view)
	}
	if !complete {
		for _, view := range sample() {
			if t.mayRebalance(state.VolumeByID(kv, view.ID), now) {
				out = append(out, view)
			}
		}
	}
	return out
}

// mayRebalance reports whether a volume, which may be nil, has or may get a writer that moves its chunks.
// A maintenance session would exclude the members that are down, which is too high a price.
func (t *Term) mayRebalance(v *pb.Volume, now time.Duration) bool {
	if v == nil || v.DeletedUnixNs > 0 || v.RestoredUnixNs > 0 {
		return false
	}
	if v.HolderSession != "" && !v.Maintenance {
		_, up := t.host(v.HolderHost, now)
		return up
	}
	return !slices.ContainsFunc(v.Members, func(m *pb.Member) bool {
		b, up := t.host(m.Host, now)
		_, up = storeUp(b, up, m.Store)
		return m.InSync && !up
	})
}
