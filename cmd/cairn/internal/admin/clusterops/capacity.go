// This file computes the space accounting of `cairn df`.

package clusterops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
)

// Pool is a breakdown of the cluster's space. For the stores:
//
//	capacity = live - saved + reclaimable + free
//	live     = volumes + deleted volumes + unreferenced
type Pool struct {
	_ struct{} `doc:"the use of the cluster's space"`

	Room
	Retired     uint64       `json:"retiredBytes" doc:"live data on drained stores"` // live data on retired stores, which Capacity excludes
	Live        uint64       `json:"liveBytes" doc:"size of the blocks that can still be read"`
	Reclaimable uint64       `json:"reclaimableBytes" doc:"space that compaction will free"`
	OfVolumes   uint64       `json:"liveOfVolumesBytes" doc:"live data of volumes"`
	OfDeleted   uint64       `json:"liveOfDeletedBytes" doc:"live data of deleted volumes"`
	OfNobody    uint64       `json:"liveOfNobodyBytes" doc:"live data that no volume refers to"`                  // unreferenced: deleted and not yet collected, or written since the query
	Silent      []string     `json:"silentHosts" doc:"unreachable hosts, which count as of their last heartbeat"` // unreachable hosts: counted as of their last heartbeat, without a per-volume breakdown
	Volumes     []PoolVolume `json:"volumes" doc:"the use of each volume"`
}

// Room is the part of the space accounting that the metadata service knows from heartbeats.
type Room struct {
	health.Space
	Capacity uint64 `json:"capacityBytes" doc:"space available for data"` // of the stores that are up and not retired
	Used     uint64 `json:"usedBytes" doc:"size of the segments in use"`
	Index    uint64 `json:"indexBytes" doc:"disk space of the stores' indexes, outside the capacity"`
	Free     uint64 `json:"freeBytes" doc:"capacity that is not in use"`
	Logical  uint64 `json:"logicalBytes" doc:"sum of the volumes' sizes"`
	Placed   uint64 `json:"placedBytes" doc:"size of the allocated chunks, counting every replica"` // allocated chunks × replicas
	Thick    uint64 `json:"thickBytes" doc:"space reserved for thick volumes"`
	Copies   int    `json:"usualCopies" doc:"the usual number of replicas"` // default replica count of a new volume

	Compresses bool   `json:"compresses" doc:"whether compression is turned on"`
	ClusterID  string `json:"clusterId,omitempty" doc:"random ID of the cluster, from state version 7 on"`
}

// PoolVolume is one volume's share of the space.
type PoolVolume struct {
	_ struct{} `doc:"the space that a volume uses"`

	Name    string `json:"name" doc:"name"`
	Tenant  string `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Logical uint64 `json:"logicalBytes" doc:"its size"`
	Placed  uint64 `json:"placedBytes" doc:"size of its allocated chunks, counting every replica"`
	Live    uint64 `json:"liveBytes" doc:"size of the blocks that can still be read"`
	Deleted bool   `json:"deleted" doc:"whether it is deleted"`
}

// Pool combines the metadata with the current usage of every store.
func (s ClusterService) Pool(ctx context.Context) (*Pool, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true})
	if err != nil {
		return nil, err
	}
	p := &Pool{Room: roomOf(rep), Silent: []string{}, Volumes: []PoolVolume{}}
	live, err := s.liveBytes(ctx, p)
	if err != nil {
		return nil, err
	}
	for _, v := range rep.Volumes {
		x := PoolVolume{Name: v.Name, Tenant: v.Tenant, Logical: v.SizeBytes, Placed: state.AllocatedBytes(v) * uint64(v.Replicas), Live: live[v.Id], Deleted: v.DeletedUnixNs > 0}
		if x.Deleted {
			p.OfDeleted += x.Live
		} else {
			p.OfVolumes += x.Live
		}
		delete(live, v.Id)
		p.Volumes = append(p.Volumes, x)
	}
	for _, n := range live {
		p.OfNobody += n
	}
	p.Live = p.OfVolumes + p.OfDeleted + p.OfNobody
	p.Free = p.Capacity - min(p.Used, p.Capacity)
	p.Reclaimable = p.Used - min(p.Live-min(p.Retired+p.Compression.Saved, p.Live), p.Used)
	return p, nil
}

func roomOf(rep *pb.QueryReply) Room {
	return Room{Logical: rep.Pool.LogicalBytes, Placed: rep.Pool.PlacedBytes, Thick: rep.Pool.ThickBytes, Compresses: rep.Compression, ClusterID: rep.ClusterUuid}
}

// Capacity returns the space accounting without contacting any host, so an unresponsive host cannot
// delay it.
func (s ClusterService) Capacity(ctx context.Context) (r Room, err error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err != nil {
		return r, err
	}
	hosts, err := s.Meta.Hosts(ctx)
	r = roomOf(rep)
	var views []health.Host
	for _, h := range hosts {
		views = append(views, health.ViewHost(h))
		r.countHost(h)
		for _, st := range h.Stores {
			if st.Up && !st.Store.Retired {
				r.Capacity += st.Usage.GetCapacityBytes()
				r.Used += st.Usage.GetUsedBytes()
				r.Index += st.Usage.GetIndexBytes()
			}
		}
	}
	r.Capacity -= min(r.Capacity, health.Unbacked(views))
	r.Free = r.Capacity - min(r.Used, r.Capacity)
	r.Space = health.SpaceOf(views)
	return r, err
}

// countHost raises the default replica count if h can hold a replica.
func (r *Room) countHost(h *pb.HostState) {
	if slices.ContainsFunc(h.Stores, func(st *pb.StoreState) bool { return !st.Store.Retired }) {
		r.Copies = min(r.Copies+1, defaultReplicas)
	}
}

// defaultReplicas is a new volume's replica count if the cluster has that many hosts.
const defaultReplicas = 3

// liveBytes queries every host and returns the live bytes by volume ID. It adds capacity and usage
// to p.
func (s ClusterService) liveBytes(ctx context.Context, p *Pool) (map[uint64]uint64, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	live := map[uint64]uint64{}
	var views []health.Host
	for _, h := range hosts {
		stores, retired, down := []*pb.StoreUsage{}, map[string]bool{}, map[string]bool{}
		p.countHost(h)
		views = append(views, health.ViewHost(h))
		for _, st := range h.Stores {
			down[string(st.Store.Id)] = !st.Up
			if retired[string(st.Store.Id)] = st.Store.Retired; st.Usage != nil {
				stores = append(stores, st.Usage)
			}
		}
		rep, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		if err != nil {
			p.Silent = append(p.Silent, h.Host.Name)
		} else {
			stores = rep.Stores
			views[len(views)-1].Fresh(rep)
			for _, u := range stores { // more recent than its last heartbeat
				down[string(u.Store)] = !reason.StoreWorks(u)
			}
			for _, u := range rep.Volumes {
				live[u.VolumeId] += u.LiveBytes
			}
		}
		for _, u := range stores {
			if retired[string(u.Store)] {
				p.Retired += u.LiveBytes + u.SavedBytes
				continue
			}
			if !down[string(u.Store)] {
				p.Capacity += u.CapacityBytes
				p.Used += u.UsedBytes
				p.Index += u.IndexBytes
			}
		}
	}
	p.Capacity -= min(p.Capacity, health.Unbacked(views))
	p.Space = health.SpaceOf(views)
	return live, nil
}
