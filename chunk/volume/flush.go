package volume

import (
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
	dirty     uint64            // bytes completed since the last round began
	covers    uint64            // dirty when this round began
	lastAt    time.Duration
}

func (e *Engine) dirty() bool { return e.flush.dirty > 0 }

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
			e.doneLeased(op)
		}
		f.now = nil
		return
	}
	f.running, f.covers, f.dirty = true, f.dirty, 0
	e.beginRound()
}

func (e *Engine) beginRound() {
	f := &e.flush
	f.stale, f.round, f.lastAt = false, f.round+1, e.now
	f.target = min(e.inFlight.lowest()-1, ids.MakeVersion(e.epoch, e.counter))
	f.need = map[*replica]bool{}
	f.legs = append(f.legs[:0], make([]leg, len(e.replicas))...)
	for _, r := range e.replicas {
		if r.required() {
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
		f.legs[r.index] = leg{sent: e.now}
		round := f.round
		e.call(r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, func(rep *wire.Reply) {
			if !f.running || f.round != round {
				return
			}
			f.legs[r.index].answered(e.now-f.legs[r.index].sent, rep.Took, r.local)
			switch rep.Status {
			case status.OK:
				if e.flushAwaited() && r.backfilling == 0 { // otherwise it also writes out the copied data
					r.flushLag.add(f.legs[r.index].took()-f.writeback(), func() (time.Duration, bool) { return e.peerFlushLatency(r) })
				}
				delete(f.need, r)
				e.roundDone()
			case status.Unavailable:
				f.need[r] = false
			default:
				// A failed flush is never retried, because the data that it covered may be gone
				// from the store's memory as well.
				f.need[r] = false
				r.doubt = r.inSync && rep.Status != status.Shutdown
				e.replicaFailed(r, rep)
			}
		})
	}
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
	e.durable = max(e.durable, f.target)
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
