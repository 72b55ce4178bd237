// This file reports in heartbeats which attached volumes have problems.

package gateway

import (
	"cmp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
)

// troubleAfter is how long a problem must last before heartbeats report it. Every attach, handover
// and exclusion passes through states in which requests wait briefly.
const troubleAfter = time.Second

// troubled is the heartbeat's record of a volume's problem.
type troubled struct {
	since    time.Duration // first heartbeat that saw the problem; 0: the last one saw none. Used only by the renewal
	reported atomic.Bool   // by the last heartbeat
}

// troubles lists the attached volumes that are not served, or not with all in-sync
// replicas. The metadata leader computes their health from it.
func (g *Gateway) troubles(now time.Duration) (out []*pb.VolumeTrouble) {
	for _, v := range g.Volumes() {
		t := troubleOf(v.Info())
		if t == nil {
			v.troubled.since = 0
		} else {
			v.troubled.since = cmp.Or(v.troubled.since, now)
		}
		report := t != nil && now-v.troubled.since >= troubleAfter
		if v.troubled.reported.Store(report); report {
			t.VolumeId, t.Epoch = uint64(v.id), uint32(v.epoch)
			out = append(out, t)
		}
	}
	return out
}

// troubleOf describes an engine's problem, or returns nil.
func troubleOf(in volume.Info) *pb.VolumeTrouble {
	var why string
	var unreachable [][]byte
	switch {
	case in.State != volume.Serving:
		why = cmp.Or(in.Why, in.State.String())
	case in.Why != "":
		why = in.Why
	case in.Full > 0:
		why = "writes are waiting for space on " + strings.Join(in.FullOn, ", ")
	}
	for _, r := range in.Replicas {
		if r.State == "lost" {
			unreachable = append(unreachable, r.Store[:])
		}
	}
	if why == "" && unreachable == nil {
		return nil
	}
	return &pb.VolumeTrouble{NotServing: strings.ToValidUTF8(why, "?"), Unreachable: unreachable}
}

// clearTrouble withdraws a reported problem without waiting for the next heartbeat.
func (v *Volume) clearTrouble() {
	if v.troubled.reported.Load() {
		v.g.RenewNow()
	}
}
