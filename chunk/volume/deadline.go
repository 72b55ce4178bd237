// This file gives a deadline to the requests that clients wait for. A store with a hung disk is not
// silent: it answers from its caches and its staging area. So each request is also compared with the
// same request on other replicas. If all of them are slow, none is late.

package volume

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	// peerFactor times the latency of the other replicas is added to a request's deadline.
	peerFactor = 4
	// writebackRate, in bytes per second, gives a flush the time to write out what it covers.
	writebackRate = 128 << 20
	// failedReadTakes is how long a disk and the kernel may try before they report a read error.
	failedReadTakes = time.Minute
	// latencyLasts is how long the latency of a disk's last sync describes it.
	latencyLasts = 5 * time.Second
	// reportWaitAfter is how long a client may wait before the volume counts as not serving.
	reportWaitAfter = 10 * time.Second
)

// queueHead is the oldest write or read that clients wait for on one replica. Its time runs from when
// it became the oldest, because a deep queue builds up on whichever replica is the slowest, however
// slightly. Replies to later requests do not extend it.
type queueHead struct {
	index  int // of its slot
	tag    uint32
	since  time.Duration
	tried  uint16        // bit i: the chunk's replica i could not answer the read
	probed bool          // the read was also sent to another replica
	peer   time.Duration // which took this long; 0 until it has replied
}

// slot returns the head's request, or nil if it has been answered.
func (h *queueHead) slot(r *replica) *slot {
	if h.index < len(r.slots) && r.slots[h.index].used && r.slots[h.index].tag == h.tag {
		return &r.slots[h.index]
	}
	return nil
}

// find makes the oldest request that matches the head, and returns it. It runs at each tick, so an
// earlier head was answered after lastTick.
func (h *queueHead) find(r *replica, lastTick time.Duration, matches func(*slot) bool) (oldest *slot) {
	index := 0
	for i := range r.slots {
		if s := &r.slots[i]; s.used && matches(s) && (oldest == nil || s.before(oldest)) {
			oldest, index = s, i
		}
	}
	if oldest != nil && oldest != h.slot(r) {
		*h = queueHead{index: index, tag: oldest.tag, since: max(oldest.at, lastTick)}
	}
	return oldest
}

// before reports whether s was sent before o. The writes of one step have the same time.
func (s *slot) before(o *slot) bool {
	return s.at < o.at || s.at == o.at && s.job != nil && o.job != nil && s.job.version < o.job.version
}

// pending is a request that a client waits for.
type pending struct {
	waited   time.Duration
	peer     time.Duration // latency of the same request on the replicas that would remain
	compared bool          // they have answered it
}

// lateness returns how late r's latest request is, on the scale of cfg.Stall. A store that replies at
// all has half of cfg.Stall longer than a silent one. If the peers are slow too, or only a copy waits for
// its only source, r is pinged, so that it does not count as silent while it waits for its disk.
func (e *Engine) lateness(r *replica, lastTick time.Duration) (late time.Duration) {
	if !r.up || r.busy == 0 {
		return 0
	}
	grace := e.cfg.Stall / 2
	late = max(e.lateCopy(r), e.lateWindow(r))
	excused := e.watchViews(r) || r.lastCopyReads > 0 && e.now-r.lastCopyAt < failedReadTakes
	clientWaits, peersSlow := false, false
	for _, p := range [...]pending{e.pendingWrite(r, lastTick), e.pendingFlush(r), e.pendingRead(r, lastTick)} {
		if p.compared {
			late = max(late, p.waited-r.queue.excuse-peerFactor*p.peer-grace)
		}
		if p.waited >= grace {
			clientWaits, peersSlow = true, peersSlow || !p.compared || peerFactor*p.peer >= grace
		}
	}
	if clientWaits {
		excused = peersSlow && e.mayExclude([]*replica{r})
	}
	excused = excused || !clientWaits && !r.foreign && e.waited(r) >= grace && e.mayWaitFor(r)
	watched := r.foreign || r.join != nil || r.inSync && !r.excluding && (r.sealed || e.attach == nil)
	if excused && watched && e.now-r.lastReply >= grace {
		e.ping(r)
	}
	return late
}

func (e *Engine) noteLatency(r *replica, k wire.Kind, took time.Duration) {
	if e.attach != nil {
		r.diskLatency, r.measuredAt = max(r.diskLatency, took), e.now
	} else if k == wire.Flush || k == wire.Settle {
		r.diskLatency, r.measuredAt = took, e.now
	}
}

// patience returns how long r may take for a request of an attach, a join or a move. No other replica
// gets the same request, so the measure is the fastest of the other members' disks. Those that have
// not synced lately, while others have, do not count.
func (e *Engine) patience(r *replica) time.Duration {
	fastest, latest := failedReadTakes/peerFactor, time.Duration(0)
	for _, o := range e.replicas {
		if o != r && o.readable() {
			latest = max(latest, o.measuredAt)
		}
	}
	for _, o := range e.replicas {
		if o != r && o.readable() && latest-o.measuredAt < latencyLasts {
			fastest = min(fastest, max(o.diskLatency, e.oldestRequest(o)))
		}
	}
	return peerFactor * fastest
}

// mayWaitFor reports whether r's outstanding requests are no reason to go on without it.
func (e *Engine) mayWaitFor(r *replica) bool {
	return e.oldestRequest(r) < e.patience(r) || e.attach != nil && !e.dispensable(r)
}

func (e *Engine) pendingWrite(r *replica, lastTick time.Duration) (p pending) {
	h := &r.oldestWrite
	if s := h.find(r, lastTick, func(s *slot) bool { return s.job != nil && s.job.awaits(s.pos) }); s != nil {
		p.waited = e.now - h.since
		p.peer, p.compared = s.job.peerLatency(s.pos, e.copies)
	}
	return p
}

func (j *job) awaits(pos int) bool { return !j.done && (j.need&^j.have)&(1<<pos) != 0 }

// peerLatency returns the time within which the other replicas have accepted a write. It reports
// false if they are too few to continue without the one at pos.
func (j *job) peerLatency(pos, copies int) (took time.Duration, ok bool) {
	n := 0
	for i, r := range j.c.replicas {
		if i != pos && j.have&(1<<i) != 0 && j.c.backfills[i] == nil && r.readable() {
			n, took = n+1, max(took, j.legs[i].took())
			if j.zero() && j.durable && j.synced&(1<<i) == 0 { // release 1.2.0 has left out the sync
				took = max(took, r.diskLatency)
			}
		}
	}
	return took, n > 0 && n >= j.c.minInSync(copies)
}

// pendingFlush gives a round that only the engine waits for no deadline while the store replies.
func (e *Engine) pendingFlush(r *replica) (p pending) {
	f := &e.flush
	if !f.running || !f.need[r] {
		return p
	}
	if p.waited = e.now - f.legs[r.index].sent; p.waited >= e.cfg.Stall/2 {
		p.peer, p.compared = e.peerFlushLatency(r)
		p.peer += f.writeback() / peerFactor
	}
	if p.compared && !e.flushAwaited() && p.waited >= peerFactor*p.peer+e.cfg.Stall {
		return pending{}
	}
	return p
}

// flushAwaited reports whether a client, a snapshot, a detach or a handover waits for the running round.
func (e *Engine) flushAwaited() bool {
	return len(e.flush.now)+len(e.flush.next) > 0 || e.freeze != nil || e.state == Draining
}

func (f *flushState) writeback() time.Duration {
	return time.Duration(f.covers/(writebackRate/1000)) * time.Millisecond
}

// peerFlushLatency is peerLatency for the running flush round.
func (e *Engine) peerFlushLatency(r *replica) (took time.Duration, ok bool) {
	f := &e.flush
	for i := range f.legs {
		if i != r.index {
			took = max(took, f.legs[i].took())
		}
	}
	return max(took, f.syncedTook), f.answered && e.enough([]*replica{r}, func(o *replica) bool {
		_, pending := f.need[o]
		return o.readable() && !pending
	})
}

// pendingRead sends a read that takes long to another replica too, only to learn its latency there. If r
// is much slower, reads avoid it, also after it has reconnected or rejoined.
func (e *Engine) pendingRead(r *replica, lastTick time.Duration) pending {
	h := &r.oldestRead
	s := h.find(r, lastTick, func(s *slot) bool { return s.read != nil })
	if s == nil {
		return pending{}
	}
	if !h.probed && e.now-h.since >= e.cfg.Stall/2 {
		e.probeRead(r, s.read)
	}
	if h.peer > 0 && e.now-s.at >= e.cfg.Stall && e.now-h.since >= peerFactor*h.peer {
		r.readLag.avoid(e.now, e.now-s.at, lagRest)
	}
	return pending{e.now - h.since, h.peer, h.peer > 0}
}

func (e *Engine) probeRead(r *replica, rd *read) {
	h, was, sent := &r.oldestRead, r.oldestRead, e.now
	for pos, o := range rd.c.replicas {
		if o == r || !o.readable() || !rd.c.retainedBy(o) || (rd.bad|h.tried)&(1<<pos) != 0 {
			continue
		}
		h.probed = true
		q := &wire.Request{Kind: wire.Read, Flags: rd.req.Flags | wire.FlagEntries, Chunk: rd.req.Chunk, Layer: rd.req.Layer,
			Chain: rd.req.Chain, Block: rd.first, Count: rd.count}
		e.call(o, q, func(rep *wire.Reply) {
			switch {
			case h.index != was.index || h.tag != was.tag:
			case rep.Status == status.OK:
				h.peer = max(e.now-sent, 1)
			case rep.Status == status.Unavailable:
				h.probed = false
			default:
				h.probed, h.tried = false, h.tried|1<<pos
			}
		})
		return
	}
}

// oldestWait returns for how long the oldest request has waited for a store or for a chunk. It
// describes a wait that is long enough to report.
func (e *Engine) oldestWait() (age time.Duration, why string) {
	note := func(since time.Duration, kind string, whom func() string) {
		if e.now-since <= age {
			return
		}
		if age = e.now - since; age >= reportWaitAfter {
			why = fmt.Sprintf("a %s has waited more than %v for %s", kind, reportWaitAfter, whom())
		}
	}
	for _, j := range e.full.unsent {
		if j.fullAt > 0 {
			note(j.fullAt, "write", func() string { return "its chunk to move off a full store" })
		}
	}
	for _, s := range e.full.checks {
		note(s.job.startedAt, "write", s.asked[0].name)
	}
	if j := e.inFlight.root.next; !e.inFlight.empty() {
		for pos, r := range j.c.replicas {
			if j.awaits(pos) {
				note(j.startedAt, "write", r.name)
			}
		}
	}
	for _, r := range e.replicas {
		if _, pending := e.flush.need[r]; pending && e.flush.running && e.flushAwaited() {
			note(e.flush.lastAt, "flush", r.name)
		}
		if s := r.oldestRead.slot(r); s != nil && s.read != nil && s.read.job == nil {
			note(s.read.at, "read", r.name) // which a reconnect does not reset
		} else if s != nil {
			note(s.at, "read", r.name)
		}
	}
	if len(e.viewing) > 0 { // it may be waiting for a connection, and then has no slot
		note(e.viewing[0].since, "read", func() string { return "the stores of the clone's parent" })
	}
	for _, rd := range e.stuck {
		note(rd.op.at, "request", func() string { return "a replica to read from" })
	}
	if op := e.waiting.head; op != nil && e.state == Attaching {
		note(op.at, "request", func() string { return "the attach" })
	}
	if len(e.alloc.pieces) > 0 {
		note(e.alloc.since, "write to a new chunk", func() string { return "the metadata service" })
	}
	return age, why
}

func (r *replica) name() string { return "store " + r.store.Short() + " on " + r.host }
