package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// confirm lets the engine complete reads (and the other operations of doneLeased) after the lease
// has expired because metadata is unreachable. After the read was invoked, every required member
// must report that no newer epoch has sealed the volume on it. One round runs at a time and covers
// all reads that had their data when it began; later reads share the next round.
//
// A round proves that no newer epoch was serving when those reads were invoked. To serve or to
// change the membership, a newer epoch must first seal a member that holds a chunk known to this
// epoch, according to the membership in metadata at that time. Only this writer's commands had
// changed that membership, and a member whose addition has an unknown outcome is required. So that
// member would have replied Fenced. It follows that a volume without a known chunk cannot be
// confirmed by a round, and its reads wait for a renewal. See docs/dev/protocol.md (P4) and ADR 0022.
type confirm struct {
	reads []*Op // covered by the current round; bounded by the operations in flight
	need  int   // members that have not replied yet; 0: no round is running
	round uint64
	after time.Duration // earliest start of the next round
}

// confirmRetry is how long reads wait when a member could not confirm them.
const confirmRetry = 50 * time.Millisecond

// startConfirm starts a round if reads are waiting for one and every required member is connected.
func (e *Engine) startConfirm() {
	c := &e.confirm
	if c.need > 0 || len(e.leaseHeld) == 0 || e.now < e.leaseTill || e.now < c.after || !e.confirmable() {
		return
	}
	c.reads, e.leaseHeld = e.leaseHeld, nil
	c.round++
	round := c.round
	for _, r := range e.replicas {
		if !r.required() {
			continue
		}
		c.need++
		e.call(r, &wire.Request{Kind: wire.Stat}, func(rep *wire.Reply) {
			if c.need == 0 || c.round != round {
				return
			}
			if rep.Status != status.OK || rep.Epoch != e.epoch {
				e.unconfirmed()
				if rep.Status != status.OK && rep.Status != status.Unavailable {
					e.replicaFailed(r, rep)
				}
				return
			}
			if c.need--; c.need == 0 {
				reads := c.reads
				c.reads = nil
				e.stats.Confirmed += uint64(len(reads))
				e.readsDone(reads)
			}
		})
	}
}

// renewed completes the waiting reads that were invoked before a granted renewal was sent. The leader has
// found this epoch current since then, so they need no lease. A host whose fencing agent has stopped gets none.
func (e *Engine) renewed(asked time.Duration) {
	held := e.leaseHeld
	e.leaseHeld = nil // completing a part may add its operation
	for _, op := range held {
		if e.state == Ended || op.at >= asked {
			e.leaseHeld = append(e.leaseHeld, op)
		} else {
			e.stats.Confirmed++
			e.done(op, op.failed)
		}
	}
}

// AwaitsRenewal reports whether reads are waiting that the members cannot confirm.
func (e *Engine) AwaitsRenewal() bool { return len(e.leaseHeld) > 0 && !e.confirmable() }

// Confirmable reports whether reads can currently be served without a lease.
func (e *Engine) Confirmable() bool { return e.confirmable() }

// confirmable reports whether a round may start: all required members are sealed and connected, and
// the engine knows a chunk that no shrink can have removed.
func (e *Engine) confirmable() bool {
	if e.state != Serving && e.state != Draining {
		return false
	}
	any := false
	for _, r := range e.replicas {
		if r.required() {
			if any = true; !r.up || !r.sealed {
				return false
			}
		}
	}
	for c := range e.chunks.all() {
		if !any || !e.keepsChunk(c) {
			break
		}
		if c.id != 0 {
			return true
		}
	}
	return false
}

// keepsChunk reports whether no shrink can have removed c.
func (e *Engine) keepsChunk(c *chunk) bool {
	off := uint64(c.index) * uint64(e.perChunk) * ids.BlockSize
	return off < e.size && (e.limit == 0 || off < e.limit) && e.chunks.at(c.index) == c
}

// unconfirmed ends a failed round. Its reads wait for the next round or for a lease.
func (e *Engine) unconfirmed() {
	c := &e.confirm
	e.leaseHeld = append(c.reads, e.leaseHeld...)
	c.reads, c.need, c.after = nil, 0, e.now+confirmRetry
}

func (e *Engine) readsDone(reads []*Op) {
	for _, op := range reads {
		e.done(op, op.failed)
	}
}
