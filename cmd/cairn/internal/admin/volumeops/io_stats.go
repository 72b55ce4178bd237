// This file collects the I/O statistics of one volume.

package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// HeldBy makes a call to the host on which a volume is attached.
func HeldBy[R comparable](ctx context.Context, s *admin.Session, name string, call metaclient.HostCall[*pb.VolumeRef, R]) (r R, err error) {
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
	_ struct{} `doc:"the I/O statistics of a volume since it was attached"`

	Volume      string    `json:"volume" doc:"name of the volume"`
	Connections uint32    `json:"connections" doc:"number of open connections"`
	InFlight    uint64    `json:"inFlight" doc:"requests in progress"`
	FlightBytes uint64    `json:"inFlightBytes" doc:"their data"`
	Ops         []OpStats `json:"ops" doc:"the statistics of each type of request"`
}

// OpStats holds the statistics of one request type.
type OpStats struct {
	_ struct{} `doc:"the statistics of one type of request"`

	Op      string   `json:"op" doc:"type of the request, such as read, write or flush"`
	Done    uint64   `json:"done" doc:"completed requests, including failed ones"`
	Failed  uint64   `json:"failed" doc:"failed requests"`
	Bytes   uint64   `json:"bytes" doc:"data of the successful requests"`
	MeanUs  uint64   `json:"meanUs" doc:"mean latency"`
	P50Us   uint64   `json:"p50Us" doc:"median latency"`
	P99Us   uint64   `json:"p99Us" doc:"99th percentile of the latency"`
	P999Us  uint64   `json:"p999Us" doc:"99.9th percentile of the latency"`
	MaxUs   uint64   `json:"maxUs" doc:"highest latency"`
	Buckets []Bucket `json:"buckets" doc:"the latency histogram"`
}

// Bucket counts the requests whose latency is at most MaxUs and above that of the previous bucket.
type Bucket struct {
	_ struct{} `doc:"a bucket of a latency histogram"`

	MaxUs uint64 `json:"maxUs" doc:"upper bound in microseconds"`
	Count uint64 `json:"count" doc:"number of requests above the previous bucket's bound"`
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
