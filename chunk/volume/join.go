package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// join is the state of an excluded member's resync:
//
//	seal → examined if it is late (late_replica.go) →
//	(new writes now go to the joiner too) → layers announced → per chunk:
//	compare digests and copy from a member that has accepted all older writes →
//	required → layers announced again → flush and settle → added by a commit → in sync
//
// Below the join's version the joiner takes the source's state, even if that is older or a hole.
// From that version on, the higher version wins. A write below it that is still in flight, because
// another member is missing, arrives with the copied data. Such a write does not delay the join,
// since it may be waiting for this very join.
type join struct {
	phase    joinPhase
	from     ids.Version // J in the protocol: the joiner receives every write ≥ from
	durable  ids.Version // the joiner's own, when it was sealed
	queue    []*chunk    // not compared yet
	active   int         // chunks being compared, ≤ joinChunks
	required bool        // writes and flushes wait for the joiner, but it serves no reads yet
	mark     uint64      // version counter when the joiner became required
	asked    bool        // its addition was requested, and may take effect until the outcome is known
	dead     bool        // it has failed since that request

	flushed   ids.Version // the joiner's writes up to here count as flushed; ≥ durable
	lost      ids.Version // a flushed write that only the joiner has
	redundant bool        // a diverged member has those writes too

	selecting int // outstanding answers that may shorten the queue (join_changes.go)

	chunks int           // initial length of queue
	began  time.Duration // when the queue was filled
}

type joinPhase uint8

const (
	joinSeal joinPhase = iota
	joinExamine
	joinDiverged
	joinCopy
	joinSettle
	joinSettling
	joinAdd
)

const (
	joinChunks     = 2
	joinBackoff    = 300 * time.Millisecond // doubles with each failure
	joinBackoffMax = 5 * time.Second
)

// stepJoins advances every join as far as possible. It also runs while draining, because the last
// flush may wait for a member that can be excluded only after another one has joined.
func (e *Engine) stepJoins() {
	if e.state != Serving && e.state != Draining {
		return
	}
	for _, r := range e.replicas {
		if r.inSync || r.gone {
			continue
		}
		if r.join == nil && r.up && e.now >= r.joinAfter && !e.unclear(r) && !r.diverged() {
			e.beginJoin(r)
		}
		if r.join != nil {
			e.stepJoin(r, r.join)
		}
	}
}

func (e *Engine) beginJoin(r *replica) {
	jn := &join{}
	r.join, r.joinedBytes, r.sealed, r.lastReply = jn, 0, false, e.now
	e.call(r, e.sealRequest(r), func(rep *wire.Reply) {
		if r.join != jn {
			return
		}
		if rep.Status != status.OK {
			e.abortJoin(r, rep.Err().Error())
			return
		}
		if e.epochReused(r, rep) {
			return
		}
		if e.stillFull(r) {
			e.abortJoin(r, noRoom)
			return
		}
		r.incarnation, jn.durable, jn.flushed = rep.Incarnation, rep.Durable, r.late.flushedUpTo(rep)
		r.resetMark(rep)
		if jn.flushed > 0 && jn.flushed.Epoch() < r.late.epoch && !jn.redundant {
			e.beginExamination(r, jn)
		} else {
			e.beginResync(r, jn)
		}
	})
}

// beginResync sends a sealed joiner the new writes, and starts to copy the old ones.
func (e *Engine) beginResync(r *replica, jn *join) {
	r.sealed = true
	jn.phase, jn.from = joinSeal, ids.MakeVersion(e.epoch, e.counter+1)
	e.queueChunks(r, jn)
	e.beginCopy(r, jn)
	e.selectJoinChunks(r, jn)
}

func (e *Engine) queueChunks(r *replica, jn *join) {
	for c := range e.chunks.all() { // chunks allocated later have nothing below from
		if c.heldBy(r) {
			jn.queue = append(jn.queue, c)
		}
	}
	jn.chunks, jn.began = len(jn.queue), e.now
}

// beginCopy tells the joiner which layers are deleted before it changes any. A reader that last
// asked metadata before the exclusion still reads snapshots from the joiner, and must not see what
// merges have since put into the layer of a deleted one.
func (e *Engine) beginCopy(r *replica, jn *join) {
	if len(e.layers.all) == 0 {
		jn.phase = joinCopy
		return
	}
	e.call(r, &wire.Request{Kind: wire.Layers, Layer: e.layers.last, Entries: e.layerList()}, func(rep *wire.Reply) {
		switch {
		case r.join != jn:
		case rep.Status != status.OK:
			e.abortJoin(r, rep.Err().Error())
		default:
			jn.phase = joinCopy
		}
	})
}

func (e *Engine) stepJoin(r *replica, jn *join) {
	switch phase := jn.phase; phase {
	case joinExamine, joinCopy:
		if jn.selecting > 0 {
			return
		}
		for r.join == jn && jn.active < joinChunks && len(jn.queue) > 0 {
			c := jn.queue[0]
			if !c.heldBy(r) { // a shrink removed the chunk, or its replica here was dropped
				jn.queue = jn.queue[1:]
				continue
			}
			sources := e.copySources(c, jn.from)
			if len(sources) == 0 {
				break // wait until a write in flight is accepted or a member returns
			}
			jn.queue = jn.queue[1:]
			jn.active++
			e.compareChunk(e.joinCatchUp(r, jn), c, e.slowSourcesLast(sources))
		}
		switch {
		case r.join != jn || jn.active > 0 || len(jn.queue) > 0:
		case phase == joinExamine:
			e.beginResync(r, jn)
			e.stepJoin(r, jn)
		default:
			e.require(r, jn)
		}
	case joinSettle:
		if e.answeredUpTo(r, nil, jn.mark) {
			jn.phase = joinSettling
			e.announceLayers(r, func(rep *wire.Reply) {
				switch {
				case r.join != jn:
				case rep.Status != status.OK:
					e.abortJoin(r, rep.Err().Error())
				default:
					e.settleJoin(r, jn)
				}
			})
		}
	}
}

// sources returns the in-sync replicas of a chunk that have accepted every write issued below from.
// The local one comes first.
func (e *Engine) sources(c *chunk, from ids.Version) []*replica {
	var out []*replica
	for pos, r := range c.replicas {
		if c.backfills[pos] != nil || !r.readable() || r.merging > 0 || !c.retainedBy(r) || slices.ContainsFunc(c.jobs, func(j *job) bool {
			return j.version != 0 && j.version < from && j.have&(1<<pos) == 0
		}) {
			continue
		}
		if r.local {
			out = slices.Insert(out, 0, r)
		} else {
			out = append(out, r)
		}
	}
	return out
}

// require makes the joiner required from now on, also for writes in flight. Those issued before the
// join began arrived with the copied data.
func (e *Engine) require(r *replica, jn *join) {
	jn.required, jn.phase, jn.mark = true, joinSettle, e.counter
	for _, j := range e.inFlight.all() {
		for pos, o := range j.c.replicas {
			if o != r || j.c.backfills[pos] != nil {
				continue
			}
			j.need |= 1 << pos
			if j.version < jn.from {
				j.have |= 1 << pos
			}
			e.sendJob(j, pos)
		}
	}
	if e.flush.running {
		e.flush.stale = true
	}
}

// answeredUpTo reports whether r has replied to every write up to counter mark, in chunk c or, if c
// is nil, in all chunks.
func (e *Engine) answeredUpTo(r *replica, c *chunk, mark uint64) bool {
	for i := range r.slots {
		if j := r.slots[i].job; j != nil && (c == nil || j.c == c) && j.version.Counter() <= mark {
			return false
		}
	}
	return true
}

func (e *Engine) settleJoin(r *replica, jn *join) {
	e.call(r, &wire.Request{Kind: wire.Settle, Durable: e.durable}, func(rep *wire.Reply) {
		if r.join != jn {
			return
		}
		if rep.Status != status.OK {
			e.abortJoin(r, rep.Err().Error())
			return
		}
		jn.phase = joinAdd // startChange commits it
	})
}

// added handles the commit that makes r in sync.
func (e *Engine) added(r *replica) {
	dead := r.join != nil && r.join.dead
	r.inSync, r.intact, r.join, r.joinTries, r.mergeFrom = true, true, nil, 0, 0
	r.readFailures, r.history, r.late = 0, memberHistory{repaired: r.history.repaired}, late{}
	r.outages.end(e.now, r.outSince, e.cfg.Grace)
	e.stats.Joined++
	r.foundDiverged, r.givenUpFrom = false, 0
	e.retryRepairs()
	if dead { // also if it has lost its connection
		e.exclude(r, r.why)
		return
	}
	e.resume(r)
}

// abortJoin abandons a join. If the joiner's addition was already requested, it stays required
// until the outcome is known.
func (e *Engine) abortJoin(r *replica, why string) {
	if r.join == nil {
		return
	}
	r.why = why
	if r.join.asked {
		r.join.dead, r.suspected = true, e.newSuspicion()
		return
	}
	r.join = nil
	r.joinAfter = e.now + min(joinBackoff<<min(r.joinTries, 8), joinBackoffMax)
	r.joinTries++
	e.releaseReplica(r)
}

// joinCatchUp returns the catchUp that copies chunks for a join.
func (e *Engine) joinCatchUp(r *replica, jn *join) *catchUp {
	phase := jn.phase
	return &catchUp{r: r, placed: true, from: jn.from, readFailures: &r.readFailures, examines: phase == joinExamine,
		lost: func(joiner, source []wire.Entry) ids.Version {
			if jn.redundant || r.givenUpFrom > 0 && jn.flushed.Epoch() >= r.givenUpFrom {
				return 0
			}
			return e.lostFlush(r.late, jn.flushed, joiner, source)
		},
		diverged: func(v ids.Version) { jn.phase, jn.lost, r.sealed = joinDiverged, v, false }, // startChange commits it
		waits:    func(*replica) bool { return r.readFailures < rereads },
		live:     func() bool { return r.join == jn && jn.phase == phase },
		fail:     func(why string) { e.abortJoin(r, why) },
		copied:   func(n uint64) { r.joinedBytes += n },
		done: func() {
			jn.active--
			if r.joinTries == 0 { // a retry compares the same chunks again
				e.stats.RepairSteps++
			}
			must(jn.active >= 0, "join finished more chunks than it started")
			e.stepJoin(r, jn)
		}}
}
