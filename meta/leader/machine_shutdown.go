// This file keeps VMs away from hosts whose machines are shutting down.

package leader

import (
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// leaving is what a heartbeat says about a shutdown of the host's machine. It is not committed, so it
// ends with the host's process, and changes neither the alerts nor the failover of the VMs that stay.
type leaving struct {
	shuttingDown bool
	evacuate     bool // its VMs should migrate
}

// forVMs returns a host as the scheduler of VMs must see it: in maintenance if it is shutting down.
func (t *Term) forVMs(h *pb.Host, now time.Duration) (_ *pb.Host, shuttingDown bool) {
	b, up := t.host(h.Name, now)
	if b == nil || !up || !b.shuttingDown {
		return h, false
	}
	h = proto.CloneOf(h)
	h.AwayUntilUnixNs, h.KeepsVms = max(h.AwayUntilUnixNs, 1), h.KeepsVms || !b.evacuate
	return h, true
}

// forget lets the VMs of a host migrate at once, whatever has failed or was cancelled before.
func (as *attempts) forget(host string) {
	as.mu.Lock()
	defer as.mu.Unlock()
	maps.DeleteFunc(as.by, func(_ string, a *attempt) bool { return a.from.host == host })
}
