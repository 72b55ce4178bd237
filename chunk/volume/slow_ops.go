// This file records the slowest recent operations and where they spent their time.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// leg is the timing of one replica's part of a request.
type leg struct {
	sent   time.Duration // engine time of the send; 0: not sent
	timeUs uint32        // from the send to the reply, at least 1; 0: no reply
	tookUs uint32        // the part of timeUs spent in the store's server
}

type legs [maxReplicas]leg

// answered records a reply. For an in-process store, all of the time counts as store time.
func (l *leg) answered(d time.Duration, tookUs uint64, local bool) {
	l.timeUs = uint32(min(max(d.Microseconds(), 1), 1<<32-1))
	l.tookUs = uint32(min(tookUs, uint64(l.timeUs)))
	if local {
		l.tookUs = l.timeUs
	}
}

func (l *leg) took() time.Duration { return time.Duration(l.timeUs) * time.Microsecond }

// cause is what an operation waited for last: its last piece, or a flush round. At most one of legs
// and round is set.
type cause struct {
	legs     *legs // by position in replicas
	round    []leg
	replicas []*replica
}

// Leg is one replica's part of a slow operation.
type Leg struct {
	Replica  int           // index of the member
	Answered bool          // false: the operation finished without this replica's reply
	Time     time.Duration // from the send to the reply, or to the end of the operation
	Store    time.Duration // the part of Time spent in the store's queue and disk; the rest is the network
}

// Slow is a finished operation with a breakdown of its latency:
//
//	Total = Waited + Before + After + the time of the slowest reply in between
type Slow struct {
	Kind   OpKind
	FUA    bool
	Off    uint64 // bytes
	Len    uint64 // bytes
	Status status.Kind
	Ended  time.Duration // engine time
	Total  time.Duration
	Waited time.Duration // in the gateway, before submission
	Before time.Duration // from submission to the first send: attach, chunk allocation, earlier overlapping writes, the previous flush
	After  time.Duration // from the last reply to completion: a commit, a lease, a write in flight that a read may have seen
	Legs   []Leg
}

// Size limits of the slow operation log.
const (
	slowMax    = 32               // operations kept per window
	slowWindow = 60 * time.Second // two windows are kept, covering the last one to two minutes
)

// slowEntry stores a Slow without allocating.
type slowEntry struct {
	s    Slow
	legs [maxReplicas]Leg
	n    int
}

// slowLog keeps the slowest operations of two windows. An operation that is
// not among them costs one comparison.
type slowLog struct {
	since  time.Duration
	least  time.Duration // the shortest latency kept if the window is full, otherwise 0
	now    []slowEntry   // ≤ slowMax
	before []slowEntry   // ≤ slowMax
}

// note records a finished operation if it is among the slowest.
func (e *Engine) note(op *Op, k status.Kind) {
	l := &e.slow
	if e.now-l.since >= slowWindow {
		l.since, l.least = e.now, 0
		l.now, l.before = l.before[:0], l.now
	}
	total := op.Waited + e.now - op.at
	if total <= l.least {
		return
	}
	at := len(l.now)
	if at < slowMax {
		l.now = append(l.now, slowEntry{})
	} else {
		at = l.shortest()
	}
	l.now[at].fill(e, op, k, total)
	if len(l.now) == slowMax {
		l.least = l.now[l.shortest()].s.Total
	}
}

func (l *slowLog) shortest() int {
	at := 0
	for i := range l.now {
		if l.now[i].s.Total < l.now[at].s.Total {
			at = i
		}
	}
	return at
}

func (x *slowEntry) fill(e *Engine, op *Op, k status.Kind, total time.Duration) {
	x.s = Slow{Kind: op.Kind, FUA: op.FUA, Off: op.Off, Len: op.Len, Status: k, Ended: e.now, Total: total, Waited: op.Waited}
	x.n = 0
	list := e.cause.round
	if e.cause.legs != nil {
		list = e.cause.legs[:]
	}
	first, last := e.now, op.at // the first send and the last reply
	for i := range list {
		l := &list[i]
		if l.sent == 0 || i >= len(e.cause.replicas) || x.n == len(x.legs) {
			continue
		}
		g := Leg{Replica: e.cause.replicas[i].index, Answered: l.timeUs != 0, Time: e.now - l.sent}
		if g.Answered {
			g.Time, g.Store = l.took(), time.Duration(l.tookUs)*time.Microsecond
			last = max(last, l.sent+g.Time)
		}
		first = min(first, l.sent)
		x.legs[x.n] = g
		x.n++
	}
	first = max(first, op.at) // a flush may share a round that had already begun
	x.s.Before = first - op.at
	x.s.After = max(0, e.now-max(first, last))
}

// Slowest returns the slowest operations of the last minute or two, the
// slowest first.
func (e *Engine) Slowest() []Slow {
	var out []Slow
	for _, list := range [][]slowEntry{e.slow.now, e.slow.before} {
		for i := range list {
			s := list[i].s
			s.Legs = append([]Leg(nil), list[i].legs[:list[i].n]...)
			out = append(out, s)
		}
	}
	slices.SortStableFunc(out, func(a, b Slow) int { return int(b.Total - a.Total) })
	return out
}
