// This file reports the I/O statistics, slowest requests and I/O errors of attached volumes.

package host

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// VolumeStats implements pb.HostControlServer.
func (c *control) VolumeStats(_ context.Context, r *pb.VolumeRef) (*pb.VolumeStatsReply, error) {
	v, err := c.h.gw.Volume(r.Volume)
	if err != nil {
		return &pb.VolumeStatsReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	x := c.h.exportStats(r.Volume)
	rep := &pb.VolumeStatsReply{Connections: uint32(x.Connections), InFlight: uint64(x.InFlight), InFlightBytes: uint64(x.InFlightBytes), CopyOffset: v.CopyOffset()}
	for class := range nbd.ClassCount {
		o := &x.Ops[class]
		if o.Done == 0 {
			continue
		}
		l := &o.Latency
		p := &pb.OpStats{Op: class.String(), Done: o.Done, Failed: o.Failed, Bytes: o.Bytes, SumUs: l.SumUs, MaxUs: l.MaxUs,
			P50Us: l.QuantileUs(0.5), P99Us: l.QuantileUs(0.99), P999Us: l.QuantileUs(0.999), Buckets: latencyBuckets(l)}
		rep.Ops = append(rep.Ops, p)
	}
	return rep, nil
}

var opNames = map[volume.OpKind]string{volume.OpRead: "read", volume.OpWrite: "write", volume.OpZero: "zero", volume.OpTrim: "trim", volume.OpFlush: "flush"}

// SlowRequests implements pb.HostControlServer.
func (c *control) SlowRequests(_ context.Context, r *pb.VolumeRef) (*pb.SlowRequestsReply, error) {
	v, err := c.h.gw.Volume(r.Volume)
	if err != nil {
		return &pb.SlowRequestsReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	// The engine's clock is the time since boot, including suspension. Convert it to wall-clock
	// time.
	zero := time.Now().Add(-linux.SinceBoot())
	in := v.Info()
	members := in.Replicas
	rep := &pb.SlowRequestsReply{OldestUs: us(in.Oldest), WaitsFor: strings.ToValidUTF8(waitsFor(in), "?")}
	for _, s := range v.Slowest() {
		q := &pb.SlowRequest{Op: opNames[s.Kind], Fua: s.FUA, Offset: s.Off, Length: s.Len, Status: uint32(s.Status), EndedUnixNs: zero.Add(s.Ended).UnixNano(),
			TotalUs: us(s.Total), QueueUs: us(s.Waited), BeforeUs: us(s.Before), AfterUs: us(s.After)}
		for _, l := range s.Legs {
			g := &pb.SlowLeg{Answered: l.Answered, TimeUs: us(l.Time), StoreUs: us(l.Store)}
			if l.Replica < len(members) {
				m := members[l.Replica]
				g.Host, g.Store = m.Host, m.Store[:]
			}
			q.Legs = append(q.Legs, g)
		}
		rep.Requests = append(rep.Requests, q)
	}
	return rep, nil
}

// waitsFor says why a volume's requests wait, or returns "" if the engine does not know yet.
func waitsFor(in volume.Info) string {
	var silent []string
	for _, r := range in.Replicas {
		if r.State == "lost" {
			silent = append(silent, fmt.Sprintf("store %s on %s", r.Store.Short(), r.Host))
		}
	}
	switch {
	case in.Why != "":
		return in.Why
	case in.Full > 0:
		return "writes are waiting for space on " + strings.Join(in.FullOn, ", ")
	case silent != nil:
		return "there is no response from " + strings.Join(silent, ", ")
	}
	return ""
}

// errorEventInterval is the minimum time between two error events of one volume. `cairn status`
// shows an error for the same time.
const errorEventInterval = time.Hour

// reportIOErrors writes an event when a volume's clients receive an I/O error: immediately, and
// then at most once per errorEventInterval.
func (h *Host) reportIOErrors(ctx context.Context) {
	const look = 1200 * time.Millisecond
	type seen struct {
		at   time.Duration // time of the last error
		told time.Time
	}
	last := map[string]seen{}
	for failed := uint64(0); linux.Sleep(ctx, linux.UntilNext(look)) == nil; {
		if h.failedRequests() == failed {
			continue
		}
		failed = h.failedRequests()
		now := map[string]seen{} // drops the volumes that are no longer attached
		for _, v := range h.gw.Volumes() {
			x, l := h.exportStats(v.Name()), last[v.Name()]
			if x.Errors > 0 && x.ErrorAt != l.at && time.Since(l.told) > errorEventInterval {
				note := state.VolumeNote(v.Name(), fmt.Sprintf("a client request failed: %v", x.Error))
				if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: note}}); err != nil {
					h.log.Warn("cannot write to the event log; will retry", "what", note.What, "err", err)
					x.ErrorAt, failed = l.at, 0 // retry in the next iteration
				} else {
					l.told = time.Now()
				}
			}
			now[v.Name()] = seen{x.ErrorAt, l.told}
		}
		last = now
	}
}

func us(d time.Duration) uint64 { return uint64(max(d.Microseconds(), 0)) }

// latencyBuckets returns the buckets of a histogram that are not empty.
func latencyBuckets(h *nbd.Histogram) (buckets []*pb.LatencyBucket) {
	for i, n := range h.Counts {
		if n > 0 {
			buckets = append(buckets, &pb.LatencyBucket{MaxUs: nbd.BucketMaxUs(i), Count: n})
		}
	}
	return buckets
}
