// Package driver implements leader.Placer, which lets the metadata service place chunks and VMs
// with the policies of package placement.
//
// It converts the leader's snapshot of the cluster (leader.Picture) into a placement.Fleet, runs
// the scheduler, and converts the decisions into commands. It also plans rebalancing and explains
// decisions. The package keeps no state: the seed of a placement is a hash of its request, so every
// node gives the same answer to the same request.
package driver

import (
	"encoding/binary"
	"hash/fnv"
	"slices"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/ids"
)

// minReady is how many replicas of a new chunk must be on stores that accept writes at once. It is
// 1 because a volume whose other members are down is already served by a single replica, and its
// guest must not hang when it touches a new chunk.
const minReady = 1

type placer struct{}

var _ leader.Placer = placer{}

// New returns a placer. The VM policy comes from the cluster, with each leader.Picture.
func New() leader.Placer { return placer{} }

// PlaceChunks implements leader.Placer.
func (placer) PlaceChunks(req leader.ChunkRequest) ([][]ids.StoreID, error) {
	plan, err := placement.PlaceChunks(ChunkRequest(req))
	return plan.Chunks, err
}

// ChunkRequest converts the leader's request. It is exported for explaining placements.
func ChunkRequest(req leader.ChunkRequest) placement.ChunkRequest {
	out := placement.ChunkRequest{Seed: seed(req), Count: req.Count, Replicas: req.Replicas,
		ChunkBytes: req.ChunkBytes, PreferHost: req.PreferHost, Slow: req.Slow, MinReady: minReady, Layouts: req.Layouts}
	for _, s := range req.Stores {
		out.Stores = append(out.Stores, placement.Store{ID: s.ID, Host: s.Host, Domain: s.Domain, Up: s.Up,
			Member: s.Member, InSync: s.InSync, CapacityBytes: s.CapacityBytes, UsedBytes: s.UsedBytes, Slow: s.Slow, Drained: s.Drained || s.SlowIO,
			ExpectedBytes: s.Space.Expected})
	}
	return out
}

// seed hashes what distinguishes requests: the volume, the writer's host and each store's usage.
// The volume is included because several volumes allocate between two heartbeats and must not all
// draw the same stores. The stores are sorted first, since their order is arbitrary.
func seed(req leader.ChunkRequest) uint64 {
	stores := slices.SortedFunc(slices.Values(req.Stores), func(a, b leader.StoreView) int { return slices.Compare(a.ID[:], b.ID[:]) })
	b := binary.LittleEndian.AppendUint64(append([]byte(req.PreferHost), 0), uint64(req.Volume))
	for _, s := range stores {
		b = append(b, s.ID[:]...)
		b = binary.LittleEndian.AppendUint64(b, s.UsedBytes)
		member := byte(0)
		if s.Member {
			member = 1
		}
		b = append(b, member)
	}
	h := fnv.New64a()
	_, _ = h.Write(b) // a hash.Hash never returns an error
	return h.Sum64()
}
