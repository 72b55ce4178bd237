// This file detects slow replicas. One that is slow in writes or flushes is excluded, and one that is
// slow in reads is not read.

package volume

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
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
// reads are slow comes last for a while, after which a read tries it again. If all are slow, the usual
// order applies.
const (
	slowRead      = 100 * time.Millisecond
	slowReadScore = 12               // a slow read adds two, and another takes one away
	readTrial     = 10 * time.Second // the first rest, which doubles up to lagRest; a replica that is fast for so long has recovered
	reportRests   = 3                // rests in a row after which the replica is reported; a single stall causes one
	readLagExpiry = 10 * time.Minute // after the last rest, if no read has tried the replica
)

// readLag tracks a replica's latency for client reads.
type readLag struct {
	score      int
	avoidUntil time.Duration
	rests      int           // since the replica was last found to be fast
	since      time.Duration // start of the first of them
	fastAt     time.Duration // its last fast read
	took       time.Duration // its last slow read
	network    bool          // that one spent less than half of its time in the store
}

// noteReadLatency counts the reply to a read. Queries for holes do not reach the disk, so they say nothing.
func (e *Engine) noteReadLatency(r *replica, q *wire.Request, took time.Duration, rep *wire.Reply) {
	switch l := &r.readLag; {
	case q.Flags&wire.FlagNoData != 0:
	case took < slowRead:
		if l.score, l.fastAt = max(l.score-1, 0), e.now; e.now >= l.avoidUntil+readTrial {
			l.rests = 0
		}
	default:
		l.network = !r.local && rep.Took > 0 && 2*rep.Took < uint64(took.Microseconds())
		if l.score = min(l.score+2, slowReadScore); l.score == slowReadScore {
			l.avoid(e.now, took, readTrial)
		}
	}
}

// avoid begins or extends a rest of at least least, because of a read that has taken so long.
func (l *readLag) avoid(now, took, least time.Duration) {
	if l.rests == 0 || now >= l.avoidUntil+readLagExpiry {
		l.rests, l.since = 1, now
	} else if now >= l.avoidUntil {
		l.rests++
	}
	rest := min(least<<min(l.rests-1, 3), lagRest)
	l.avoidUntil, l.took = max(l.avoidUntil, now+rest), took
}

// SlowReader is a store that reads keep avoiding, because it is much slower than another.
type SlowReader struct {
	Store   ids.StoreID
	For     time.Duration // how long that has lasted
	Took    time.Duration // latency of a recent read
	Network bool          // most of it was spent outside the store
}

// SlowReaders lists the stores that stay slow. If all are, the cause is probably the load or this host.
func (e *Engine) SlowReaders() (out []SlowReader) {
	for _, r := range e.replicas {
		l := &r.readLag
		if l.rests < reportRests || e.now >= l.avoidUntil+readLagExpiry || !r.up {
			continue
		}
		if slices.ContainsFunc(e.replicas, func(o *replica) bool { return o.readLag.rests == 0 && o.readLag.fastAt > l.since }) {
			out = append(out, SlowReader{r.store, e.now - l.since, l.took, l.network})
		}
	}
	return out
}

// readsBetter reports whether a read should go to r instead of o.
func (e *Engine) readsBetter(r, o *replica) bool {
	if slow := e.now < o.readLag.avoidUntil; slow != (e.now < r.readLag.avoidUntil) {
		return slow
	}
	return !o.local && (r.local || r.busy < o.busy)
}
