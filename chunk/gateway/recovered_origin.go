// This file notices that a volume was recovered while a clone or a view of its snapshot is attached
// here. Their data may have changed under their clients.

package gateway

import (
	"cmp"
	"sync"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// originRecoveries tracks the recoveries of a volume's origins.
type originRecoveries struct {
	count atomic.Int32 // since the attach
	loss  atomic.Int64 // the time of the volume's DataLoss when the origins were last checked

	latest   atomic.Int64 // the time of the last one, also from before the attach
	atAttach int64        // the time of the last one before the attach
	epoch    uint32       // the volume's epoch at the last one before the attach

	mu    sync.Mutex
	known map[int64]bool // by their time
}

// recoveredAt returns the time of a volume's last recovery, or 0.
func recoveredAt(v *pb.Volume) int64 {
	return cmp.Or(v.GetRecovered().GetUnixNs(), v.GetDataLoss().GetRecoveredUnixNs())
}

func lastRecovery(origins []*pb.OriginState) (at int64) {
	for _, o := range origins {
		at = max(at, recoveredAt(o.Volume))
	}
	return at
}

// add reports whether the origins show a recovery that was not known.
func (r *originRecoveries) add(origins []*pb.OriginState) (found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range origins {
		if at := recoveredAt(o.Volume); at != 0 && !r.known[at] {
			if r.known == nil {
				r.known = map[int64]bool{}
			}
			r.known[at], found = true, true
			r.latest.Store(max(at, r.latest.Load()))
		}
	}
	return found
}

// checkOrigins must precede the engine's use of origins. After a recovery, a view ends, and the
// flushes of a clone's present clients fail.
func (v *Volume) checkOrigins(origins []*pb.OriginState) {
	switch {
	case !v.recoveries.add(origins):
	case v.snapshot != "":
		v.recoveries.count.Add(1)
		v.step(&volume.Fence{Why: "its volume or a parent was recovered, which may have changed its data; attach it again"})
	default:
		if v.recoveries.count.Add(1); v.g.HasClients(v.name) {
			v.g.survivors.raise(v.name, affectedSurvivor)
			v.g.log.Warn("failing a client's flushes, because its clone's parent was recovered: restart the client or its VM", "volume", v.name)
		}
		v.g.survivors.passTo(v)
	}
}

// errRecovered refuses a view to a client that may have read it before a recovery.
func (g *Gateway) errRecovered(name string) error {
	return status.Errorf(status.Fenced, "snapshot %s is no longer attached on host %s, because a recovery of its volume or a parent may have changed its data: stop its clients, and attach it there again with `cairn volume attach %[1]s`", name, g.cfg.Host)
}
