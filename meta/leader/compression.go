// This file lets thin volumes use the space that compression saves, without taking that of thick volumes.
// See docs/dev/adr/0151-thick-volumes-and-compression.md.

package leader

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sharesFor     = time.Second // shares are computed at most this often, unless the reservations change
	thickListFor  = time.Minute // likewise the list of thick volumes, which takes a scan of all volumes
	usualReplicas = 3
)

// credit returns the value of Command.credit_bytes.
func (t *Term) credit(kv state.KV, cmd *pb.Command, now time.Duration) uint64 {
	pool := state.PoolOf(kv)
	if pool.ThickBytes == 0 && !cmp.Or(cmd.GetCreateVolume(), cmd.GetCreateVolumes().GetLike()).GetThick() {
		return 0
	}
	t.mu.Lock()
	beats := slices.Collect(maps.Values(t.hosts))
	t.mu.Unlock()
	// Stores that hold back need no other protection. Their reports lag, and a new leader has none.
	untold := func(b *beat) bool { return now < b.at+upFor && len(b.usage) > 0 && !b.holdsBack }
	if (cmd.GetAllocate() != nil || cmd.GetBeginRekey() != nil) && state.Overreserved(kv) > 0 && !slices.ContainsFunc(beats, untold) {
		return math.MaxUint64
	}
	var saved, occupied uint64
	for _, b := range beats {
		for _, u := range b.usage {
			if occupied += u.LiveBytes; u.SavedBytes == 0 {
				continue
			}
			if s := state.StoreByID(kv, u.Store); s != nil && !s.Retired {
				saved += u.SavedBytes
			}
		}
	}
	return min(saved, pool.PlacedBytes-min(pool.PlacedBytes, occupied)) // reservations do not count what snapshots keep
}

// checkCredit has a guest wait for a new chunk, instead of refusing it, if the credit will be unlimited after the next heartbeats.
func checkCredit(kv state.KV, op *pb.Allocate, credit uint64) error {
	over := state.Overreserved(kv)
	if over == 0 || len(op.Chunks) == 0 {
		return nil
	}
	if v := state.VolumeByID(kv, op.VolumeId); !v.Thick && over+uint64(len(op.Chunks))*v.ChunkBytes*uint64(v.Replicas) > credit {
		return status.Errorf(status.Unavailable, "the stores are about to hold back the space of thick volumes: retry in a moment")
	}
	return nil
}

// thickShares caches the stores' shares of the thick volumes.
type thickShares struct {
	mu       sync.Mutex // guards the fields below
	reserved uint64     // Pool.thick_bytes when the volumes were listed
	volumes  []uint64
	listed   time.Duration
	byHost   map[string][]*pb.ThickShare
	shared   time.Duration
}

// sharesOf returns what a host's stores must keep for thick volumes. It needs no heartbeats, so a new
// leader continues where the last one stopped.
func (t *Term) sharesOf(kv state.KV, host string, now time.Duration) []*pb.ThickShare {
	if state.Overreserved(kv) == 0 {
		return nil
	}
	c, reserved := &t.thick, state.PoolOf(kv).ThickBytes
	c.mu.Lock()
	defer c.mu.Unlock()
	if reserved != c.reserved || now >= c.listed+thickListFor {
		c.reserved, c.volumes, c.listed, c.byHost = reserved, state.ThickVolumes(kv), now, nil
	}
	if c.byHost == nil || now >= c.shared+sharesFor {
		c.byHost, c.shared = t.shareThick(kv, c.volumes, now), now
	}
	return c.byHost[host]
}

// sharer is a store that can take the new chunks of thick volumes.
type sharer struct {
	*pb.ThickShare
	host         string
	weight, free float64
}

func (t *Term) shareThick(kv state.KV, volumes []uint64, now time.Duration) map[string][]*pb.ThickShare {
	byHost, byStore := map[string][]*pb.ThickShare{}, map[string]*pb.ThickShare{}
	var sharers []sharer
	for _, s := range state.Stores(kv) {
		share := &pb.ThickShare{Store: s.Id, PlacedBytes: map[uint64]uint64{}}
		byHost[s.Host], byStore[string(s.Id)] = append(byHost[s.Host], share), share
		free := s.CapacityBytes
		if b, _ := t.host(s.Host, now); b != nil {
			free -= min(free, b.usage[string(s.Id)].GetLiveBytes())
		}
		if !s.Retired && s.CapacityBytes > 0 {
			sharers = append(sharers, sharer{share, s.Host, float64(s.CapacityBytes), float64(free)})
		}
	}
	for _, id := range volumes {
		if v := state.VolumeByID(kv, id); v != nil {
			for store, bytes := range state.PlacedOn(kv, v) {
				if share := byStore[store]; share != nil {
					share.PlacedBytes[id] = bytes
				}
			}
		}
	}
	pool := state.PoolOf(kv)
	shareUnplaced(sharers, float64(pool.ThickBytes-pool.ThickPlacedBytes))
	return byHost
}

// shareUnplaced divides bytes among stores by their capacity, as far as they have space. A host takes only one
// replica of a chunk, so the largest hosts count as no larger than the third.
func shareUnplaced(stores []sharer, bytes float64) {
	hosts, total := map[string]float64{}, 0.0
	for _, s := range stores {
		hosts[s.host] += s.weight
	}
	sizes := slices.Sorted(maps.Values(hosts))
	for i, s := range stores {
		stores[i].weight *= min(1, sizes[max(0, len(sizes)-usualReplicas)]/hosts[s.host])
		total += stores[i].weight
	}
	slices.SortStableFunc(stores, func(a, b sharer) int { return cmp.Compare(a.free/a.weight, b.free/b.weight) })
	for _, s := range stores {
		share := min(s.free, bytes*s.weight/max(total, s.weight))
		s.UnplacedBytes, bytes, total = uint64(math.Round(share)), max(bytes-share, 0), total-s.weight
	}
}

// usageFor returns a store's usage, which may be nil, as it is for a volume: a thick one may use what is held back.
func usageFor(v *pb.Volume, u *pb.StoreUsage) *pb.StoreUsage {
	if !v.Thick || u.GetHeldBytes() == 0 || u.RoomBelow || u.RoomMemory {
		return u
	}
	return &pb.StoreUsage{CapacityBytes: u.CapacityBytes, UsableBytes: u.UsableBytes, LiveBytes: u.LiveBytes, SavedBytes: u.SavedBytes,
		Condition: u.Condition, FileSystem: u.FileSystem}
}

// checkFitsEncrypted refuses the first encryption of a volume if a store might not have the space for its
// blocks, which are then no longer compressed.
func (t *Term) checkFitsEncrypted(kv state.KV, op *pb.BeginRekey, now time.Duration) error {
	v := state.VolumeByID(kv, op.GetVolumeId())
	if v == nil || op.WrappedBy == "" || v.WrappedBy != "" || v.Thick {
		return nil
	}
	placed := state.PlacedOn(kv, v)
	for _, m := range v.Members {
		b, _ := t.host(m.Host, now)
		if b == nil {
			continue
		}
		if u := b.usage[string(m.Store)]; u.GetMissingBytes() > 0 && min(u.SavedBytes, placed[string(m.Store)]) > u.GetRoomBytes() {
			return status.Errorf(status.NoSpace, "volume %s may not fit once it is encrypted, because encrypted data is not compressed: one of its stores "+
				"would need up to %s more; add stores or remove data first", v.Name, ids.FormatSize(min(u.SavedBytes, placed[string(m.Store)])-u.GetRoomBytes()))
		}
	}
	return nil
}
