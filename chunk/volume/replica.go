// This file manages the connections to replicas: requests and replies, sealing, reconnects and
// stall detection.

package volume

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// replica is one member store of the volume.
//
//	readable ⇔ inSync ∧ up ∧ sealed ∧ ¬excluding;  required ⇔ inSync ∨ join.required
type replica struct {
	index       int
	store       ids.StoreID
	host, addr  string
	incarnation ids.Incarnation
	local       bool // on this gateway's host

	foreign      bool                    // not a member (any more): an origin's store, used only for reads
	absentUntil  time.Duration           // origin's store: its host responds but the store is not open or has stopped, so avoid it until then
	attestedOver map[ids.VolumeID]uint64 // per origin: the connection over which generations were requested
	inSync       bool                    // as committed at e.revision
	up           bool                    // connection gen is ready
	sealed       bool                    // the store has acknowledged this epoch's seal over that connection
	lost         bool                    // the gateway could not reach it
	intact       bool                    // from the seal reply
	met          bool                    // this engine has sealed it before
	durable      ids.Version
	highest      ids.Version // from the seal reply
	settled      ids.Version // durable version that it has logged since this epoch began to serve
	mark         mark        // log position that it has reported durable (log_marks.go)
	lastDrop     uint64      // highest log position at which it has reported a dropped chunk
	rolledBack   string      // why its log is known to end before mark; "": no sign of that
	gen          uint64
	doubt        bool // it lost power or failed a flush while in sync, and may lack accepted writes
	excluding    bool // to be excluded as soon as the rules and metadata allow
	why          string
	bouncedAt    time.Duration // when it last failed or its connection was closed on purpose
	join         *join
	joinAfter    time.Duration // backoff: earliest start of the next join
	joinTries    int           // failed joins since the last success
	joinedBytes  uint64
	history      memberHistory
	late         late

	merging     int           // outstanding merge requests
	mergeFrom   ids.LayerID   // out of sync: the first layer created since; 0 if unknown
	leaving     bool          // metadata wants its chunks moved elsewhere
	kept        bool          // metadata wants its return awaited instead of a rebuild
	gone        bool          // no longer a member; its index stays
	outSince    time.Duration // since when this engine knows it to be out of sync
	backfilling int           // backfills to or from it
	outages     outages
	space       space
	damage      damage
	unflushed   bool // it has repaired blocks that may not be durable

	disk      durability
	announced announcement

	lossAccepted bool // an administrator lets its chunks move without the blocks that it cannot read
	readFailures int  // joins that ended because a source's disk failed a read, since the last success

	down     bool          // the metadata leader has recorded an outage of its store
	resyncAt time.Duration // it is back in doubt, and may be excluded below MinInSync from then on; 0: it is not

	lastCopyReads int           // outstanding reads of transfers that have no other source
	lastCopyAt    time.Duration // when the first was sent, or the last answered

	slowSourceUntil time.Duration // until then, copies prefer other sources

	diskLatency             time.Duration // of its last sync; during an attach, of its slowest request
	measuredAt              time.Duration // when diskLatency was set
	oldestWrite, oldestRead queueHead
	writeLag, flushLag      lagCount
	readLag                 readLag

	slots     []slot
	free      []uint32
	busy      int // requests outstanding
	writing   int // the cost of the jobs among them
	lastReply time.Duration
	queue     hostQueue
	alive     uint64 // it has replied to a request sent after this many suspicions; ≤ e.suspicions
	pinging   bool   // a ping is outstanding
	suspected uint64 // the suspicion since which it is excluding or its join is dead; ≤ e.suspicions

	// These stand in for late, which metadata does not keep before state version 9.
	foundDiverged bool      // by an earlier join
	givenUpFrom   ids.Epoch // a recovery has given up its writes, if the last is from this epoch or a later one; 0: no
}

// slot is one outstanding request. Exactly one of job, read and on is set.
type slot struct {
	job        *job
	read       *read
	on         func(*wire.Reply)
	hedge      *hedge // with on: the view that it reads
	copying    *chunk // with on: the chunk that it reads for a join or backfill
	pos        int
	at         time.Duration
	tag        uint32 // distinguishes this use of the slot from earlier ones
	suspicions uint64 // e.suspicions when the request was sent
	used       bool
	noDisk     bool // its latency says nothing about the disk
}

func (r *replica) readable() bool { return r.inSync && r.up && r.sealed && !r.excluding }

func (r *replica) required() bool { return r.inSync || (r.join != nil && r.join.required) }

// writable reports whether writes should currently be sent to r.
func (r *replica) writable() bool {
	return r.up && r.sealed && !r.excluding && (r.inSync || r.join != nil)
}

func (r *replica) stateName() string {
	switch {
	case r.foreign:
		return "origin"
	case r.gone:
		return "gone"
	case r.readable():
		return "in-sync"
	case r.inSync:
		return "lost"
	case r.diverged() || r.foundDiverged:
		return "diverged"
	case r.join != nil:
		return "joining"
	}
	return "out"
}

// addMembers registers the members that the engine does not know yet and opens their links.
func (e *Engine) addMembers(ms []*pb.Member) {
	for _, m := range ms {
		id, err := ids.StoreIDFromBytes(m.Store)
		if err != nil {
			continue
		}
		if r := e.byStore[id]; r != nil {
			if r.gone {
				r.foreign = false
				e.readmit(r, m)
			}
			continue
		}
		r := &replica{index: len(e.replicas), store: id, host: m.Host, addr: m.DataAddr, local: m.Host == e.cfg.Host,
			incarnation: ids.Incarnation(m.Incarnation), inSync: m.InSync, leaving: m.Leaving, outSince: e.now, mark: markOf(m),
			mergeFrom: ids.LayerID(m.MergeFrom), lossAccepted: m.LossAccepted, down: m.Down, late: lateOf(m)}
		e.replicas = append(e.replicas, r)
		e.byStore[id] = r
		e.out.Links = append(e.out.Links, LinkAction{r.index, true})
	}
}

// send fills in a request's id, store and epoch, and appends it to the output.
func (e *Engine) send(r *replica, q *wire.Request, s slot) {
	var i uint32
	if n := len(r.free); n > 0 {
		i = r.free[n-1]
		r.free = r.free[:n-1]
	} else {
		i = uint32(len(r.slots))
		r.slots = append(r.slots, slot{})
	}
	s.tag, s.used, s.at, s.suspicions = r.slots[i].tag+1, true, e.now, e.suspicions
	r.slots[i] = s
	r.busy++
	q.ID = uint64(s.tag)<<32 | uint64(i)
	q.Store, q.Epoch = r.store, e.epoch
	send := Send{Replica: r.index, Gen: r.gen, Req: q}
	if s.job != nil {
		q.Durable, send.payload = s.job.c.label(), &s.job.payload
		r.writing += s.job.cost
	}
	if q.Flags&wire.FlagFrozen == 0 { // a frozen read may address an origin
		q.Volume = e.volume
	}
	e.out.Sends = append(e.out.Sends, send)
}

// call sends a request and passes the reply to on. If the link is down or goes down, on receives
// Unavailable.
func (e *Engine) call(r *replica, q *wire.Request, on func(*wire.Reply)) { e.callFor(nil, r, q, on) }

// callFor is call for a request that may read a chunk for a join or backfill (see lateCopy).
func (e *Engine) callFor(copying *chunk, r *replica, q *wire.Request, on func(*wire.Reply)) {
	if !r.up {
		on(&wire.Reply{Kind: q.Kind, Status: status.Unavailable, Detail: "connection lost"})
		return
	}
	if done := on; q.Kind == wire.List && q.Count > 1 {
		on = func(rep *wire.Reply) {
			if rep.Status == status.TooBig {
				e.listInHalves(r, q, done)
			} else {
				done(rep)
			}
		}
	}
	e.send(r, q, slot{on: on, copying: copying})
}

// replies dispatches replies. It ignores those from earlier connections and for abandoned slots.
func (e *Engine) replies(ev *Replies) {
	r := e.replicas[ev.Replica]
	for _, rep := range ev.Replies {
		e.intact = ev.takeIntact(rep)
		i := uint32(rep.ID)
		if r.gen != ev.Gen || !r.up || e.state == Ended || int(i) >= len(r.slots) || !r.slots[i].used || r.slots[i].tag != uint32(rep.ID>>32) {
			continue
		}
		r.lastReply = e.now
		s := &r.slots[i]
		r.alive = max(r.alive, s.suspicions)
		r.queue.noteReply(e.now-s.at, rep)
		e.noteRoom(r, rep)
		r.advance(rep)
		r.noteSeal(rep)
		if s.job != nil && rep.Flags&wire.FlagYielding == 0 {
			e.noteWriteLatency(r, s, rep)
		}
		if rep.Status == status.Fenced { // do not free the slot first: end must find and fail its operation
			e.overtaken(r, rep.Epoch)
			return
		}
		kept := s.on != nil // a function may keep its reply
		e.answer(r, e.freeSlot(r, i), rep)
		if rep.Status != status.OK && storeStopped(rep) {
			e.memberStopped(r, rep)
		} else if rep.Status == status.OK && !kept {
			rep.Recycle()
		}
	}
}

func (e *Engine) freeSlot(r *replica, i uint32) slot {
	s := r.slots[i]
	r.slots[i] = slot{tag: s.tag}
	r.free = append(r.free, i)
	if r.busy--; s.job != nil {
		r.writing -= s.job.cost
	}
	return s
}

func (e *Engine) answer(r *replica, s slot, rep *wire.Reply) {
	switch {
	case s.job != nil:
		s.job.legs[s.pos].answered(e.now-s.at, rep.Took, r.local)
		e.accepted(r, s.job, s.pos, rep)
	case s.read != nil:
		s.read.legs[s.pos].answered(e.now-s.at, rep.Took, r.local)
		e.readReply(r, s.read, s.pos, rep)
	case s.noDisk:
		s.on(rep)
	default:
		e.noteLatency(r, rep.Kind, e.now-s.at)
		s.on(rep)
	}
}

// replicaFailed handles a reply that reports a failure of the store.
func (e *Engine) replicaFailed(r *replica, rep *wire.Reply) {
	why := fmt.Sprintf("%s: %s", rep.Kind, rep.Err())
	if r.inSync {
		e.exclude(r, why)
	} else {
		e.abortJoin(r, why)
	}
}

// linkUp seals the store over the new connection before anything else.
func (e *Engine) linkUp(ev *Up) {
	r := e.replicas[ev.Replica]
	if e.state == Ended || ev.Gen <= r.gen {
		return
	}
	if r.up {
		e.linkGone(r, "reconnected")
	}
	r.gen, r.up, r.lost, r.sealed, r.lastReply = ev.Gen, true, false, false, e.now
	if e.recovery != nil {
		e.recoverSeal(r)
	} else if r.inSync {
		e.seal(r)
	} // an excluded member joins instead (stepJoins)
	e.askGenerations()
	e.retryViews()
}

// seal raises the store's epoch for the volume. The reply describes the store's state.
func (e *Engine) seal(r *replica) {
	e.call(r, e.sealRequest(r), func(rep *wire.Reply) {
		if rep.Status == status.Unavailable || !r.inSync {
			return
		}
		if rep.Status != status.OK {
			e.replicaFailed(r, rep)
			return
		}
		if e.epochReused(r, rep) {
			return
		}
		r.intact, r.durable = rep.Flags&wire.FlagIntact != 0, rep.Durable
		if rep.Incarnation != r.incarnation {
			e.exclude(r, fmt.Sprintf("the store has incarnation %d instead of %d, so it is not the store that was in sync", rep.Incarnation, r.incarnation))
			return
		}
		if r.durable < r.settled {
			e.exclude(r, fmt.Sprintf("the store was settled at %v but came back at %v: it was rolled back to an older state", r.settled, r.durable))
			return
		}
		if why := r.checkMark(rep); why != "" {
			e.exclude(r, why)
			return
		}
		if e.state == Attaching {
			r.sealed = true
			if r.excluding && !e.inCall(r) {
				r.excluding = false
			}
			return
		}
		if !r.intact || r.doubt {
			e.lostPower(r)
			return
		}
		r.sealed = true
		e.resume(r)
	})
}

// lostPower handles an in-sync replica that returned and may lack writes that it accepted. If all
// acknowledged writes are durable it lacks none of them, and the writes in flight are resent.
// Otherwise it is excluded. If that applies to every replica of a chunk, writes that a client may
// rely on are lost, and the engine ends so that the client finds out.
func (e *Engine) lostPower(r *replica) {
	if !r.doubt && !e.dirty() && !e.flush.running {
		for _, j := range e.inFlight.all() {
			for pos, o := range j.c.replicas {
				if o == r {
					j.have &^= 1 << pos
				}
			}
		}
		e.call(r, &wire.Request{Kind: wire.Settle, Durable: e.durable}, func(rep *wire.Reply) {
			switch {
			case !r.inSync || rep.Status == status.Unavailable:
			case rep.Status != status.OK:
				e.replicaFailed(r, rep)
			default:
				r.intact, r.sealed = true, true
				e.resume(r)
			}
		})
		return
	}
	r.doubt, r.resyncAt = true, cmp.Or(r.resyncAt, e.now+powerCutWait)
	e.exclude(r, "the store lost power or failed a flush, and may lack acknowledged writes")
	for _, l := range e.layoutsInUse() {
		whole, any := false, false
		for pos, o := range l.replicas {
			if l.backfills[pos] != nil {
				continue
			}
			any = any || o.inSync
			whole = whole || (o.inSync && !o.doubt)
		}
		if any && !whole {
			e.end(fmt.Sprintf("every in-sync replica of chunk %d lost power before a flush completed; attach the volume again to "+
				"continue from its durable state", e.firstChunkWith(l).index))
			return
		}
	}
}

// resume resends the unanswered requests to an in-sync replica that has reconnected.
func (e *Engine) resume(r *replica) {
	if r.excluding && !e.inCall(r) {
		r.excluding = false // it returned before the exclusion was requested
	}
	for _, j := range e.inFlight.all() {
		for pos, o := range j.c.replicas {
			if o == r {
				e.sendJob(j, pos)
			}
		}
	}
	e.sendFlushes()
	e.retryStuck()
}

// linkDown handles the loss of a connection. None of its outstanding requests will be answered.
func (e *Engine) linkDown(ev *Down) {
	r := e.replicas[ev.Replica]
	if ev.Gen == r.gen && r.up && e.state != Ended {
		e.linkGone(r, ev.Why)
	}
}

// linkGone drops the connection and aborts the work that depended on it.
func (e *Engine) linkGone(r *replica, why string) {
	e.dropLink(r)
	if r.join != nil {
		e.abortJoin(r, why)
	}
	e.failBackfills(r, why)
	if e.attach != nil && r.inSync && e.attach.phase > attachExclude {
		e.attach.phase = attachSeal // even if no reply was outstanding: the set of reachable members has changed
	}
}

// bounce closes the connection and asks the gateway for a new one.
func (e *Engine) bounce(r *replica, why string) {
	r.bouncedAt, r.why = e.now, why
	e.linkGone(r, why)
	e.out.Links = append(e.out.Links, LinkAction{r.index, false}, LinkAction{r.index, true})
}

// bounceFailed reconnects to failed replicas that cannot be excluded now, because too few would
// remain or metadata is unavailable. Over the new connection they are sealed and resent the writes
// that they did not accept.
func (e *Engine) bounceFailed() {
	for _, r := range e.replicas {
		if r.excluding && r.up && !e.inCall(r) && e.now-r.bouncedAt >= bounceEvery {
			e.bounce(r, r.why)
		}
	}
}

// dropLink drops the connection. Writes wait for the next connection, reads go to another replica,
// and calls receive Unavailable.
func (e *Engine) dropLink(r *replica) {
	r.up, r.sealed = false, false
	var reads []*read
	for i := range r.slots {
		if !r.slots[i].used {
			continue
		}
		switch s := e.freeSlot(r, uint32(i)); {
		case s.job != nil:
			e.orphaned(s.job, s.pos)
		case s.read != nil:
			reads = append(reads, s.read)
		default:
			s.on(&wire.Reply{Status: status.Unavailable, Detail: "connection lost"})
		}
	}
	for _, rd := range reads {
		e.resendRead(rd)
	}
}

// lost handles a replica that is unreachable on every path.
func (e *Engine) lost(ev *Lost) {
	r := e.replicas[ev.Replica]
	if r.up || e.state == Ended {
		return
	}
	r.lost, r.why = true, ev.Why
	if r.foreign {
		e.requestRefresh() // the origin's data may have moved
	}
	if r.inSync && e.state != Attaching {
		e.exclude(r, ev.Why)
	}
}

// watchStalls excludes a replica that is late (deadline.go), or has been silent for cfg.Stall while
// another has replied. If all replicas are silent, or this process was paused, the fault is probably
// local, and the timer restarts when one of them makes progress. Replicas without outstanding requests
// are pinged early enough to show that they are alive.
func (e *Engine) watchStalls() {
	lastTick := e.lastTick
	slept := e.now-lastTick > e.cfg.Stall/2
	e.lastTick = e.now
	if slept {
		e.stillUntil = e.now
	}
	e.excuseQueued()
	suspects, moving, lively := false, false, false
	for _, r := range e.replicas {
		if r.foreign {
			if r.up && max(e.waited(r), e.lateness(r, lastTick)) >= e.cfg.Stall {
				e.bounce(r, "no response")
			}
			continue
		}
		e.probeMerging(r)
		suspects = suspects || r.up && e.waited(r) >= e.cfg.Stall/2
		moving = moving || r.inSync && r.sealed && e.now-r.lastReply < e.cfg.Stall
		lively = lively || r.inSync && r.sealed && e.now-r.lastReply < e.cfg.Stall/2
	}
	if suspects && !lively {
		e.pingAll()
	}
	if suspects && !moving {
		e.stillUntil = e.now
	}
	for _, r := range e.replicas {
		if !r.up || r.foreign {
			continue
		}
		if waited := max(e.waited(r), e.lateness(r, lastTick)); waited >= e.cfg.Stall {
			e.stalled(r, waited)
		}
	}
}

// pingAll pings the members that have no outstanding request.
func (e *Engine) pingAll() {
	for _, r := range e.replicas {
		if r.inSync && r.sealed && r.busy == 0 {
			e.ping(r)
		}
	}
}

// ping sends a ping unless one is outstanding.
func (e *Engine) ping(r *replica) {
	if !r.pinging {
		r.pinging = true
		e.call(r, &wire.Request{Kind: wire.Ping}, func(*wire.Reply) { r.pinging = false })
	}
}

// stalled handles a replica that makes no progress while others do.
func (e *Engine) stalled(r *replica, waited time.Duration) {
	since := e.now - e.stillUntil // how long the others have been making progress
	why := fmt.Sprintf("no response for %v", e.cfg.Stall)
	if e.waited(r) < e.cfg.Stall {
		why = "a request is overdue, which other replicas have answered"
	}
	switch {
	case e.state == Attaching: // an attach has its own timeout for sealing
		if r.inSync && (e.attach.phase > attachExclude || r.pinging) {
			e.attachStalled(r, waited, why)
		}
	case since < e.cfg.Stall:
	case r.join != nil:
		e.abortJoin(r, "no progress")
	case !r.inSync:
	case e.mayExclude([]*replica{r}):
		e.exclude(r, why)
	case waited >= 2*e.cfg.Stall && since >= 2*e.cfg.Stall:
		e.bounce(r, why+", and too few other replicas to continue without it")
	}
}

// waited returns how long r has had a request outstanding without sending any reply, and without
// the excuse of its connection's queue.
func (e *Engine) waited(r *replica) time.Duration {
	return min(max(e.oldestRequest(r)-r.queue.excuse, 0), e.now-r.lastReply)
}

// oldestRequest returns the age of r's oldest outstanding request.
func (e *Engine) oldestRequest(r *replica) time.Duration {
	if r.busy == 0 {
		return 0
	}
	oldest := e.now
	for i := range r.slots {
		if r.slots[i].used {
			oldest = min(oldest, r.slots[i].at)
		}
	}
	return e.now - oldest
}
