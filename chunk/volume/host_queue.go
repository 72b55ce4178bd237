// This file keeps a congested network from looking like a hung store. The links to the stores of one host
// share a connection, so a request and its reply wait behind those of the other stores.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// hostQueue is a replica's view of the connection to its host.
type hostQueue struct {
	delay   time.Duration // the longest time in the network, of the requests answered in the last tick that had any
	current bool          // that is the running tick
	excuse  time.Duration // by which its deadlines are extended
}

func (q *hostQueue) noteReply(latency time.Duration, rep *wire.Reply) {
	if !q.current {
		q.delay, q.current = 0, true
	}
	q.delay = max(q.delay, latency-time.Duration(rep.Took)*time.Microsecond)
}

// excuseQueued extends the deadlines of a replica by the delay that other stores of its host have just seen.
func (e *Engine) excuseQueued() {
	for _, r := range e.replicas {
		if r.queue.current, r.queue.excuse = false, 0; r.local || r.busy == 0 {
			continue
		}
		for _, o := range e.replicas {
			if o != r && e.now-o.lastReply < e.cfg.Stall && o.host == r.host {
				r.queue.excuse = max(r.queue.excuse, o.queue.delay)
			}
		}
	}
}
