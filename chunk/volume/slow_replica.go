// This file detects slow replicas. One that is slow in writes or flushes is excluded, and one that is
// slow in reads is not read.

package volume

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// A replica that replies much later than its peers slows down every write or flush, yet misses no
// deadline. It is excluded after lagWindows consecutive slow windows, provided that enough other
// replicas remain. Windows without a request do not count.
const (
	lagWindow  = time.Second
	lagWindows = 10
	lagFactor  = 8                     // slow means this many times the latency of the peers that would remain
	lagLeast   = 50 * time.Millisecond // and at least this latency
	lagRest    = time.Minute           // delay before the excluded replica may join again
)

// lagCount counts a replica's replies to one kind of request. A window is slow if most of them were.
type lagCount struct {
	replies, slow int           // in the current window
	windows       int           // consecutive slow windows
	took, peer    time.Duration // latencies of the last slow request
}

// add counts a reply. peers is called only if the latency may be too high.
func (c *lagCount) add(took time.Duration, peers func() (time.Duration, bool)) {
	if c.replies++; took < lagLeast {
		return
	}
	if peer, ok := peers(); ok && took >= lagFactor*peer {
		c.slow, c.took, c.peer = c.slow+1, took, peer
	}
}

// endWindow reports whether the replica has been slow for long enough.
func (c *lagCount) endWindow() bool {
	if 2*c.slow > c.replies {
		c.windows++
	} else if c.replies > 0 {
		c.windows = 0
	}
	c.replies, c.slow = 0, 0
	return c.windows >= lagWindows
}

// noteWriteLatency counts the reply to a write. A durable one is a flush too.
func (e *Engine) noteWriteLatency(r *replica, s *slot, rep *wire.Reply) {
	took, peers := e.now-s.at, func() (time.Duration, bool) { return s.job.peerLatency(s.pos, e.copies) }
	if r.writeLag.add(took, peers); isDurableWrite(rep) {
		r.flushLag.add(took, peers)
		e.noteLatency(r, wire.Flush, took)
	}
}

// lagState holds the start of the current window.
type lagState struct{ at time.Duration }

// watchLag evaluates the window that has just ended.
func (e *Engine) watchLag() {
	if e.now-e.lag.at < lagWindow {
		return
	}
	e.lag.at = e.now
	for _, r := range e.replicas {
		e.judgeLag(r, "flush", &r.flushLag)
		e.judgeLag(r, "write", &r.writeLag)
	}
}

func (e *Engine) judgeLag(r *replica, kind string, c *lagCount) {
	if !r.readable() {
		*c = lagCount{}
	} else if c.endWindow() && e.state == Serving && e.mayExclude([]*replica{r}) {
		r.joinAfter = e.now + lagRest
		e.exclude(r, fmt.Sprintf("%s latency is %v, compared with %v on the other replicas", kind, c.took, c.peer))
		*c = lagCount{}
	}
}

// A read goes to only one replica, so there are no peers to compare it with. A replica most of whose
// reads are slow comes last for lagRest, after which a read tries it again. If all are slow, the usual
// order applies.
const (
	slowRead      = 100 * time.Millisecond
	slowReadScore = 12 // a slow read adds two, and another takes one away
)

// readLag tracks a replica's latency for client reads.
type readLag struct {
	score      int
	avoidUntil time.Duration
}

func (l *readLag) add(now, took time.Duration) {
	if took < slowRead {
		l.score = max(l.score-1, 0)
	} else if l.score = min(l.score+2, slowReadScore); l.score == slowReadScore {
		l.avoidUntil = now + lagRest
	}
}

// readsBetter reports whether a read should go to r instead of o.
func (e *Engine) readsBetter(r, o *replica) bool {
	if slow := e.now < o.readLag.avoidUntil; slow != (e.now < r.readLag.avoidUntil) {
		return slow
	}
	return !o.local && (r.local || r.busy < o.busy)
}
