package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// Stores 1 and 2 share a connection. The first works off a queue of 4 s, and a request to the second is
// behind it.
func TestRequestBehindAnotherStoresQueueIsNotLate(t *testing.T) {
	for _, hung := range []bool{false, true} {
		const queue = 4 * time.Second
		queued := time.Duration(0)
		x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
			switch {
			case i == 1 && q.Kind == wire.Stat:
				queued += queue / 20
				return queued
			case i == 2 && hung:
				return never
			case i == 2:
				return queue
			}
			return 0
		})
		x.e.replicas[2].host = x.e.replicas[1].host
		for range 20 {
			x.e.call(x.e.replicas[1], &wire.Request{Kind: wire.Stat}, func(*wire.Reply) {})
		}
		var longest time.Duration
		guest := x.commits(0, &longest)
		if x.run(queue, guest); x.e.stats.Excluded > 0 {
			x.fail("a replica is excluded while its request may be in the queue")
		}
		if hung { // the other store keeps answering, without delay
			if x.run(2*time.Second, guest); x.vol.Members[2].InSync {
				x.fail("the hung replica is not excluded")
			}
		}
	}
}
