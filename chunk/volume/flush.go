// This file implements flush rounds, which go to the replicas that have unflushed writes.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// flushState batches flushes. One round runs at a time, and all flushes that arrive meanwhile share
// the next round.
type flushState struct {
	next, now []*Op // bounded by the operations in flight
	wanted    bool  // run a round even without a client flush, to raise the durable version
	running   bool
	stale     bool // the membership changed, so the round must be repeated
	round     uint64
	need      map[*replica]bool // false: not sent yet
	target    ids.Version       // the round makes everything up to this version durable
	legs      []leg             // timings of this round, by replica index
	dirty     uint64            // bytes completed since the last round began, unless they are known to be durable
	covers    uint64            // dirty when this round began
	lastAt    time.Duration

	writes uint64 // numbers the writes that were acknowledged before they were durable
	last   *chunk // of the last of them

	answered   bool          // a replica has completed this round
	syncedTook time.Duration // longest last sync of those that have, and had nothing left to sync
}

// durability is what one replica has made durable, in terms of flushState.writes.
type durability struct{ written, flushed uint64 }

func (r *replica) needsFlush() bool { return r.required() && r.disk.written > r.disk.flushed }

// noteUnflushed records on which replicas a write that has just completed is not durable.
func (e *Engine) noteUnflushed(j *job) {
	f, unflushed := &e.flush, j.need&^j.synced
	if unflushed == 0 {
		e.advanceIfClean()
		return
	}
	f.writes, f.last = f.writes+1, j.c
	for pos, r := range j.c.replicas {
		if unflushed&(1<<pos) != 0 {
			r.disk.written = f.writes
		}
	}
	f.dirty += uint64(j.count) * ids.BlockSize
	f.wanted = f.wanted || f.dirty >= flushBytes
}

// advanceIfClean raises the durable version without a round, if every completed write is durable.
func (e *Engine) advanceIfClean() {
	if f := &e.flush; !f.running && (f.dirty == 0 || !slices.ContainsFunc(e.replicas, (*replica).needsFlush)) {
		f.dirty, e.durable = 0, e.completedUpTo()
	}
}

// completedUpTo returns the version just below the lowest one in flight. It never falls, because
// versions are issued in order.
func (e *Engine) completedUpTo() ids.Version {
	return min(e.inFlight.lowest()-1, ids.MakeVersion(e.epoch, e.counter))
}

func (e *Engine) dirty() bool { return e.flush.dirty > 0 }

// clean reports whether every completed write is durable.
func (e *Engine) clean() bool { return !e.dirty() && !e.flush.running }

func (e *Engine) autoFlush() {
	if e.flush.dirty > 0 && e.now-e.flush.lastAt >= e.cfg.Flush {
		e.flush.wanted = true
	}
}

// startFlush starts a round if one is needed. The round covers all completed writes: everything
// below the lowest version in flight.
func (e *Engine) startFlush() {
	f := &e.flush
	if f.running || e.state == Attaching || (len(f.next) == 0 && !f.wanted) {
		return
	}
	f.now, f.next, f.wanted = f.next, nil, false
	if f.dirty == 0 {
		for _, op := range f.now {
			e.doneFenced(op)
		}
		f.now = nil
		return
	}
	f.running, f.covers, f.dirty = true, f.dirty, 0
	e.beginRound()
}

// beginRound chooses the round's replicas. They include all required replicas of one chunk, of which
// a newer writer has sealed at least one, so the round is fenced as a write is. If no such chunk is
// at hand, or the membership has changed, they are all required members.
func (e *Engine) beginRound() {
	f := &e.flush
	all := f.stale || !e.keepsChunk(f.last) || !f.last.inSync()
	f.stale, f.round, f.lastAt = false, f.round+1, e.now
	f.target = e.completedUpTo()
	f.need = map[*replica]bool{}
	f.answered, f.syncedTook = false, 0
	f.legs = append(f.legs[:0], make([]leg, len(e.replicas))...)
	for _, r := range e.replicas {
		if r.needsFlush() || r.required() && (all || r.unflushed || slices.Contains(f.last.replicas, r)) {
			f.need[r] = false
		}
	}
	e.sendFlushes()
	e.roundDone() // a volume that a shrink has emptied may have no member to wait for
}

// sendFlushes sends the round's flush to the required replicas that have not been sent it yet.
func (e *Engine) sendFlushes() {
	f := &e.flush
	if !f.running {
		return
	}
	for _, r := range e.replicas {
		if sent, ok := f.need[r]; !ok || sent || !r.writable() {
			continue
		}
		f.need[r] = true
		f.legs[r.index], r.announced.version = leg{sent: e.now}, e.durable
		round, writes, synced := f.round, f.writes, !r.needsFlush()
		e.send(r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, slot{noDisk: synced, on: func(rep *wire.Reply) {
			if !f.running || f.round != round {
				return
			}
			f.legs[r.index].answered(e.now-f.legs[r.index].sent, rep.Took, r.local)
			switch rep.Status {
			case status.OK:
				if synced {
					f.syncedTook = max(f.syncedTook, r.diskLatency)
				} else if e.flushAwaited() && r.backfilling == 0 { // otherwise it also writes out the copied data
					r.flushLag.add(f.legs[r.index].took()-f.writeback(), func() (time.Duration, bool) { return e.peerFlushLatency(r) })
				}
				r.disk.flushed, f.answered = max(r.disk.flushed, writes), true
				delete(f.need, r)
				e.roundDone()
			default:
				f.need[r] = false
				e.flushFailed(r, rep)
			}
		}})
	}
}

// flushFailed handles an error in reply to a Flush. A flush that a store has failed is never retried,
// because the data that it covered may be gone from the store's memory as well.
func (e *Engine) flushFailed(r *replica, rep *wire.Reply) {
	if rep.Status != status.Unavailable {
		r.doubt = r.inSync && rep.Status != status.Shutdown
		e.replicaFailed(r, rep)
	}
}

// requestFailed handles the failure of a request that may have included a sync.
func (e *Engine) requestFailed(r *replica, rep *wire.Reply) {
	r.doubt = r.doubt || r.inSync && r.needsFlush() && rep.Status == status.IO
	e.replicaFailed(r, rep)
}

// roundDone ends the round once every required replica is durable.
func (e *Engine) roundDone() {
	f := &e.flush
	if !f.running || len(f.need) > 0 {
		return
	}
	if f.stale {
		e.beginRound()
		return
	}
	must(f.target < e.inFlight.lowest(), "flush covers a write that is still in flight")
	f.running = false
	for range f.now {
		e.pace.Guest(e.now, e.now-f.lastAt)
	}
	e.durable = f.target
	e.advanceIfClean()
	e.flushed()
}

func (e *Engine) flushed() {
	ops := e.flush.now
	e.flush.now = nil
	e.cause = cause{round: e.flush.legs, replicas: e.replicas}
	for _, op := range ops {
		e.done(op, status.OK)
	}
	e.cause = cause{}
}
