package leader

import (
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// unclaimed finds volumes that the metadata has given to a host which has not attached them. A
// hand-over has two steps, the commit and the attach on the target, and the command that asked
// for it can end between them.
type unclaimed struct {
	mu    sync.Mutex        // guards after
	after map[string]uint64 // by host: the volume looked at last
}

// find looks at maintainLooked volumes with each heartbeat. held are those whose leases it has
// renewed, and today is the time of day.
func (u *unclaimed) find(kv state.KV, req *pb.RenewRequest, held map[uint64]bool, today int64) (out []*pb.Lease) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.after == nil {
		u.after = map[string]uint64{}
	}
	vs := state.VolumesAfter(kv, u.after[req.Host], maintainLooked)
	if delete(u.after, req.Host); len(vs) == maintainLooked {
		u.after[req.Host] = vs[len(vs)-1].Id
	}
	for _, v := range vs {
		given := v.HolderHost == req.Host && v.HolderSession == req.Session && !v.Maintenance && !v.Borrowed && v.Client == ""
		if given && !held[v.Id] && time.Duration(today-v.AttachedUnixNs).Abs() >= attachGrace {
			out = append(out, &pb.Lease{VolumeId: v.Id, Epoch: v.Epoch})
		}
	}
	return out
}
