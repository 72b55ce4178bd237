// This file collects I/O statistics, for one volume and for the whole cluster.

package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// HeldBy makes a call to the host on which a volume is attached.
func HeldBy[R comparable](ctx context.Context, s *Session, name string, call metaclient.HostCall[*pb.VolumeRef, R]) (r R, err error) {
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return r, err
	}
	if v.HolderHost == "" {
		return r, status.Errorf(status.NotFound, "volume %s is not attached, so it has no I/O: attach it with `cairn volume attach %s`", name, name)
	}
	return metaclient.OnHost(ctx, s.Meta, v.HolderHost, call, &pb.VolumeRef{Volume: name})
}

// VolumeStats is the output of `cairn volume stats -o json`.
type VolumeStats struct {
	Volume      string    `json:"volume"`
	Connections uint32    `json:"connections"`
	InFlight    uint64    `json:"inFlight"`
	FlightBytes uint64    `json:"inFlightBytes"`
	Ops         []OpStats `json:"ops"`
}

// OpStats holds the statistics of one request type.
type OpStats struct {
	Op      string   `json:"op"`
	Done    uint64   `json:"done"` // including failed requests
	Failed  uint64   `json:"failed"`
	Bytes   uint64   `json:"bytes"`
	MeanUs  uint64   `json:"meanUs"`
	P50Us   uint64   `json:"p50Us"`
	P99Us   uint64   `json:"p99Us"`
	P999Us  uint64   `json:"p999Us"`
	MaxUs   uint64   `json:"maxUs"`
	Buckets []Bucket `json:"buckets"`
}

// Bucket counts the requests whose latency is at most MaxUs and above that of the previous bucket.
type Bucket struct {
	MaxUs uint64 `json:"maxUs"`
	Count uint64 `json:"count"`
}

// Stats returns the I/O statistics of a volume's NBD clients.
func (s VolumeService) Stats(ctx context.Context, name string) (*VolumeStats, error) {
	rep, err := HeldBy(ctx, s.Session, name, pb.HostControlClient.VolumeStats)
	if err != nil {
		return nil, err
	}
	w := &VolumeStats{Volume: name, Connections: rep.Connections, InFlight: rep.InFlight, FlightBytes: rep.InFlightBytes, Ops: []OpStats{}}
	for _, o := range rep.Ops {
		v := OpStats{Op: o.Op, Done: o.Done, Failed: o.Failed, Bytes: o.Bytes, MeanUs: o.SumUs / max(o.Done, 1), P50Us: o.P50Us, P99Us: o.P99Us, P999Us: o.P999Us, MaxUs: o.MaxUs, Buckets: []Bucket{}}
		for _, b := range o.Buckets {
			v.Buckets = append(v.Buckets, Bucket{MaxUs: b.MaxUs, Count: b.Count})
		}
		w.Ops = append(w.Ops, v)
	}
	return w, nil
}

// Activity holds the cumulative I/O counters of the attached volumes, and the replicas that are not
// in sync. Hosts that do not reply in time are omitted.
type Activity struct {
	Counts   map[string]history.Counts // by history.Key
	Attached map[string]bool           // by name
	Out      []history.Copy
	Stores   []history.Store
}

// Activity polls all hosts for their current activity.
func (s ClusterService) Activity(ctx context.Context) (*Activity, error) {
	all, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}, WithPlaced: true})
	if err != nil {
		return nil, err
	}
	s.Conns.keep(all.Hosts)
	out := &Activity{Counts: map[string]history.Counts{}, Attached: map[string]bool{}}
	for _, h := range all.Hosts {
		for _, st := range h.Stores {
			x := history.Store{Host: h.Host.Name, ID: fmt.Sprintf("%x", st.Store.Id), Leaves: h.Host.Drained || st.Store.Retired, Live: st.Usage.GetLiveBytes()}
			switch {
			case !st.Up && h.LastSeenMs < 0 && !st.Replaced && st.PlacedBytes > 0, st.Up && st.Usage == nil: // a new leader has no heartbeat from it yet
				x.Unknown = true
			case !st.Up:
				x.Lost, x.Leaves, x.Live = true, st.Replaced, st.PlacedBytes
			}
			out.Stores = append(out.Stores, x)
		}
	}
	var heard *hostReports
	if s.Conns == nil || len(all.Hosts) <= manyHosts {
		heard = s.Hosts().pollStatus(ctx, all.Hosts)
	} else if heard, err = s.Hosts().collectReports(ctx, all.Hosts); err != nil {
		return nil, err
	} else {
		s.Conns.reports.Store(heard)
	}
	for _, rep := range heard.replies {
		out.add(rep)
	}
	return out, nil
}

func (a *Activity) add(rep *pb.HostStatusReply) {
	for _, v := range rep.GetAttachments() {
		if strings.HasPrefix(v.State, "ended") { // a host keeps listing a fenced attachment
			continue
		}
		key := history.Key(v.VolumeId)
		if ids.IsSnapshot(v.Volume) { // it counts for the cluster, but not for its volume
			key += " " + v.Volume
		}
		a.Attached[v.Volume] = true
		a.Counts[key] = history.Counts{ReadOps: v.ReadOps, ReadBytes: v.ReadBytes, ReadUs: v.ReadUs, WriteOps: v.WriteOps, WriteBytes: v.WriteBytes, WriteUs: v.WriteUs}
		for _, r := range v.Replicas {
			if r.State != "in-sync" && r.State != "origin" {
				a.Out = append(a.Out, history.Copy{Volume: v.Volume, Host: r.Host, Store: fmt.Sprintf("%x", r.Store), Joining: r.State == "joining", Bytes: r.JoinedBytes, Left: r.LeftChunks, All: r.AllChunks, Ms: r.JoiningMs})
			}
		}
	}
}
