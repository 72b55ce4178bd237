// This file keeps a congested network from looking like a hung store. The links to the stores of one host
// share a connection, so a request and its reply wait behind those of the other stores.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// hostQueue is a replica's view of the connection to its host.
type hostQueue struct {
	delay     time.Duration // the longest time in the network, of the requests answered since the last tick
	excusedAt time.Duration // until then, its oldest request may have been in the network
}

func (q *hostQueue) noteReply(latency time.Duration, rep *wire.Reply) {
	q.delay = max(q.delay, latency-time.Duration(rep.Took)*time.Microsecond)
}

// excuseQueued extends the deadlines of a replica by the delay that other stores of its host have just seen.
func (e *Engine) excuseQueued() {
	for _, r := range e.replicas {
		if r.local || r.busy == 0 {
			continue
		}
		sentAt := e.now - e.oldestRequest(r)
		for _, o := range e.replicas {
			if o != r && o.queue.delay > 0 && o.host == r.host {
				r.queue.excusedAt = max(r.queue.excusedAt, min(sentAt+o.queue.delay, e.now))
			}
		}
	}
	for _, r := range e.replicas {
		r.queue.delay = 0
	}
}
