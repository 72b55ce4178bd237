// This file samples the I/O counters, the load and the space of the whole cluster.

package clusterops

import (
	"context"
	"encoding/hex"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Activity holds the cumulative I/O counters of the attached volumes and the disks, and the replicas
// that are not in sync. Hosts that do not reply in time are omitted.
type Activity struct {
	history.Sample
	Attached map[string]bool // by name
	Out      []history.Copy
	Stores   []history.Store
}

func newActivity() *Activity {
	return &Activity{Attached: map[string]bool{}, Volumes: map[string]history.Counts{}, Disks: map[string]history.Counts{}, Hosts: map[string]history.Space{}}
}

// Activity polls all hosts for their current activity.
func (s ClusterService) Activity(ctx context.Context) (*Activity, error) {
	all, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}, WithPlaced: true})
	if err != nil {
		return nil, err
	}
	s.Conns.Keep(all.Hosts)
	out := newActivity()
	var views []health.Host
	for _, h := range all.Hosts {
		out.addStores(h)
		views = append(views, health.ViewHost(h))
	}
	var heard *hostReports
	ask := &pb.HostStatusRequest{WithIo: true}
	if s.Conns == nil || len(all.Hosts) <= manyHosts {
		heard = &hostReports{HostPoll: s.PollHosts(ctx, all.Hosts, ask)}
	} else if heard, err = Hosts(s.Session).collectReports(ctx, all.Hosts, ask); err != nil {
		return nil, err
	} else {
		s.Conns.Reports.Store(heard)
	}
	vms, err := s.reportedVMs(ctx, heard)
	if err != nil {
		return nil, err
	}
	out.addLoads(heard.Replies, vms)
	stored := map[uint64]uint64{}
	for _, rep := range heard.mergeInto(views) {
		out.add(rep)
		out.addDisks(rep)
		for _, u := range rep.Volumes {
			stored[u.VolumeId] += u.LiveBytes
		}
	}
	for id, bytes := range stored {
		if c, attached := out.Volumes[history.Key(id)]; attached {
			c.Space.Used = bytes
			out.Volumes[history.Key(id)] = c
		}
	}
	space := health.UsualSpace(views)
	out.Cluster = history.Space{Used: space.Effective - space.Writable, Capacity: space.Effective}
	return out, nil
}

func (a *Activity) addStores(h *pb.HostState) {
	for _, st := range h.Stores {
		x := history.Store{Host: h.Host.Name, ID: hex.EncodeToString(st.Store.Id), Leaves: h.Host.Drained || st.Store.Retired, Live: st.Usage.GetLiveBytes()}
		switch {
		case !st.Up && h.LastSeenMs < 0 && !st.Replaced && st.PlacedBytes > 0, st.Up && st.Usage == nil: // a new leader has no heartbeat from it yet
			x.Unknown = true
		case !st.Up:
			x.Lost, x.Leaves, x.Live = true, st.Replaced, st.PlacedBytes
		}
		a.Stores = append(a.Stores, x)
	}
}

func (a *Activity) add(rep *pb.HostStatusReply) {
	for _, v := range rep.GetAttachments() {
		if v.Phase == pb.AttachmentStatus_ENDED { // a host keeps listing a fenced attachment
			continue
		}
		key := history.Key(v.VolumeId)
		if ids.IsSnapshot(v.Volume) { // it counts for the cluster, but not for its volume
			key += " " + v.Volume
		}
		a.Attached[v.Volume] = true
		a.Volumes[key] = history.Counts{ReadOps: v.ReadOps, ReadBytes: v.ReadBytes, ReadUs: v.ReadUs, WriteOps: v.WriteOps, WriteBytes: v.WriteBytes, WriteUs: v.WriteUs,
			ReadLatency: histogramOf(v.ReadLatency), WriteLatency: histogramOf(v.WriteLatency), Host: rep.Host}
		for _, r := range v.Replicas {
			if r.State != "in-sync" && r.State != "origin" {
				a.Out = append(a.Out, history.Copy{Volume: v.Volume, Host: r.Host, Store: hex.EncodeToString(r.Store), Joining: r.State == "joining", Bytes: r.JoinedBytes, Left: r.LeftChunks, All: r.AllChunks, Ms: r.JoiningMs})
			}
		}
	}
}

func histogramOf(buckets []*pb.LatencyBucket) history.Histogram {
	if len(buckets) == 0 {
		return nil
	}
	h := make(history.Histogram, len(buckets))
	for _, b := range buckets {
		h[b.MaxUs] = b.Count
	}
	return h
}

// addDisks adds a host's stores, and their sum as the host's space.
func (a *Activity) addDisks(rep *pb.HostStatusReply) {
	devices := map[string]*pb.DeviceCounters{}
	for _, d := range rep.Devices {
		devices[string(d.Store)] = d
	}
	var sum history.Space
	for _, u := range rep.Stores {
		d := devices[string(u.Store)]
		a.Disks[hex.EncodeToString(u.Store)] = history.Counts{ReadOps: d.GetReadOps(), ReadBytes: d.GetReadBytes(), ReadUs: d.GetReadUs(),
			WriteOps: d.GetWriteOps(), WriteBytes: d.GetWriteBytes(), WriteUs: d.GetWriteUs(),
			ReadLatency: histogramOf(d.GetReadLatency()), WriteLatency: histogramOf(d.GetWriteLatency()),
			Host: rep.Host, Space: history.Space{Used: u.UsedBytes, Capacity: u.CapacityBytes}}
		sum.Used, sum.Capacity = sum.Used+u.UsedBytes, sum.Capacity+u.CapacityBytes
	}
	a.Hosts[rep.Host] = sum
}

// addLoads adds the counters of the hosts and their VMs. During a migration, two hosts report a VM.
func (a *Activity) addLoads(replies map[string]*pb.HostStatusReply, vms []*pb.VM) {
	a.HostLoads, a.VMLoads = map[string]history.LoadCounts{}, map[string]history.LoadCounts{}
	byName := map[string]*pb.VM{}
	for _, vm := range vms {
		byName[vm.Name] = vm
	}
	for host, rep := range replies {
		for _, c := range rep.GetLoads() {
			counts := history.LoadCounts{LoadCounters: c, Host: host}
			if c.Vm == "" {
				a.HostLoads[host] = counts
			} else if vm := byName[c.Vm]; vm.GetHost() == host {
				a.VMLoads[history.VMKey(vm)] = counts
			}
		}
	}
}

// reportedVMs returns the definitions of all VMs, unless no host runs any.
func (s ClusterService) reportedVMs(ctx context.Context, heard *hostReports) ([]*pb.VM, error) {
	for _, rep := range heard.Replies {
		if heard.vms == nil && len(rep.GetMachines()) > 0 {
			return s.AllVMs(ctx)
		}
	}
	return heard.vms, nil
}
