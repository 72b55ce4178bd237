// This file keeps a congested network from looking like a hung store. The links to the stores of one host
// share a connection, so a request waits for all those that were sent to that host before it.

package volume

import "time"

// hostQueue is a replica's view of the connection to its host.
type hostQueue struct {
	answered  bool          // it has replied since the last tick
	sentAt    time.Duration // when the oldest of those requests was sent
	excusedAt time.Duration // the last tick at which its requests may still have been in the queue
}

func (q *hostQueue) noteReply(sentAt time.Duration) {
	if !q.answered || sentAt < q.sentAt {
		q.answered, q.sentAt = true, sentAt
	}
}

// excuseQueued restarts the clocks of a replica if another store of its host has just answered a request
// that is older than all of its own. Later requests are no excuse, so a hung disk is still found.
func (e *Engine) excuseQueued() {
	for _, r := range e.replicas {
		if r.local || r.busy == 0 {
			continue
		}
		oldest := e.now - e.oldestRequest(r)
		for _, o := range e.replicas {
			if o != r && o.queue.answered && o.queue.sentAt <= oldest && o.host == r.host {
				r.queue.excusedAt = e.now
			}
		}
	}
	for _, r := range e.replicas {
		r.queue.answered = false
	}
}
