package volume

import (
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// timed runs a world in which a request takes exactly as long as latency says.
type timed struct {
	*world
	due []time.Duration // of the requests in kept
}

const never = time.Hour

func withLatency(w *world, latency func(store int, q *wire.Request) time.Duration) *timed {
	w.until("at rest", func() bool { return w.idle() && len(w.pending) == 0 })
	x, delayed := &timed{world: w}, map[*wire.Request]bool{}
	w.keep = func(i int, q *wire.Request) bool {
		if delayed[q] {
			return false
		}
		d := latency(i, q)
		if d > 0 {
			delayed[q], x.due = true, append(x.due, w.now+d)
		}
		return d > 0
	}
	return x
}

// run advances the time, and calls guest before each step, until that returns false.
func (x *timed) run(d time.Duration, guest func() bool) {
	for end := x.now + d; x.now < end && guest(); {
		for len(x.pending) > 0 {
			f := x.pending[0]
			x.pending = x.pending[1:]
			f()
		}
		x.now += 10 * time.Millisecond
		x.step(&Tick{})
		kept, due := x.kept, x.due
		x.kept, x.due = nil, nil
		for i, f := range kept {
			if due[i] <= x.now {
				x.pending = append(x.pending, f)
			} else {
				x.kept, x.due = append(x.kept, f), append(x.due, due[i])
			}
		}
	}
}

// commits returns a guest that writes and flushes in turn, pauses, and records its longest wait.
// Another of its processes reads all the time.
func (x *timed) commits(pause time.Duration, longest *time.Duration) func() bool {
	var op, read *Op
	var began time.Duration
	return func() bool {
		if x.done[read] == nil {
			read = x.read(3)
		}
		switch {
		case x.done[op] != nil:
			*longest = max(*longest, x.now-began)
		case op != nil && op.Kind == OpWrite && !op.FUA:
			op, began = x.flush(), x.now
		case x.now-began >= pause:
			op, began = x.write(0, byte(x.now/time.Second%200+1)), x.now
		}
		return true
	}
}

func TestReplicaThatAnswersOnlyOtherRequestsIsExcluded(t *testing.T) {
	for _, hangs := range []wire.Kind{wire.Write, wire.Flush, wire.Read} {
		x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
			if i == 0 && (q.Kind == wire.Seal || q.Kind == hangs && q.Block != 3) {
				return never
			}
			return 0
		})
		var longest time.Duration
		guest, uncached := x.commits(0, &longest), x.read(2)
		x.run(2*time.Second, guest)
		if x.vol.Members[0].InSync || x.done[uncached] != nil {
			x.fail("a %s hangs, and the replica is not excluded", hangs)
		}
		if x.run(time.Second, guest); longest > 2*time.Second {
			x.fail("a %s hangs, and a commit has waited %v", hangs, longest)
		}
	}
}

// Each disk takes seconds, and one of them twice as long as the others.
func TestSlowDisksEverywhereExcludeNobody(t *testing.T) {
	x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
		if q.Kind == wire.Read && q.Block == 3 && i == 0 || q.Kind != wire.Read && q.Kind != wire.Write && q.Kind != wire.Flush {
			return 0
		}
		return []time.Duration{4, 2, 2}[i] * time.Second
	})
	var longest time.Duration
	var uncached *Op
	guest := x.commits(0, &longest)
	x.run(2*time.Minute, func() bool {
		if x.done[uncached] == nil {
			uncached = x.read(2)
		}
		return guest()
	})
	if n := x.e.stats.Excluded; n > 0 || longest < 3*time.Second {
		x.fail("%d exclusions, and the longest wait is %v", n, longest)
	}
}

// The queue forms on the slowest replica, where a write then takes seconds, although that replica works steadily.
func TestDeepQueueMissesNoDeadline(t *testing.T) {
	queued := time.Duration(0)
	x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
		if i != 2 || q.Kind != wire.Write {
			return 0
		}
		queued += 200 * time.Millisecond
		return queued
	})
	for b := range uint64(testHot) {
		x.write(b, 9)
	}
	if x.run(time.Minute, func() bool { return !x.idle() }); x.e.stats.Excluded > 0 || queued < 5*time.Second {
		x.fail("a queue of %v", queued)
	}
}

func TestOverdueRequestIsReported(t *testing.T) {
	for kind, submit := range map[string]func(*world) *Op{
		"write": func(w *world) *Op { return w.write(1, 9) },
		"read":  func(w *world) *Op { return w.read(1) },
		"flush": (*world).flush,
		"write to a new chunk": func(w *world) *Op {
			w.hold = func(*MetaCall) bool { return true }
			return w.write(testChunk/4096, 9)
		},
	} {
		w := newWorld(t, 1)
		w.addStores(1)
		w.serving()
		w.do(&Op{Kind: OpWrite, Len: 4096, Data: ones(4096)}, w.ok("write"))
		x := withLatency(w, func(int, *wire.Request) time.Duration { return never })
		submit(w)
		x.run(reportWaitAfter/2, func() bool { return true })
		if in := w.e.Info(); in.Why != "" || in.Oldest != reportWaitAfter/2 {
			w.fail("a %s has only begun to wait", kind)
		}
		x.run(reportWaitAfter, func() bool { return true })
		if why := w.e.Info().Why; !strings.HasPrefix(why, "a "+kind+" has waited") {
			w.fail("a %s waits, and the reason is %q", kind, why)
		}
	}
}

func syncs(q *wire.Request) bool {
	return q.Kind == wire.Seal || q.Kind == wire.Flush || q.Kind == wire.Settle
}

func TestAttachJoinAndMoveOnSlowDisks(t *testing.T) {
	for n := 1; n <= 3; n++ {
		x := withLatency(drainable(t, 1, n), func(i int, q *wire.Request) time.Duration {
			if !syncs(q) {
				return 0
			}
			return []time.Duration{4, 2, 3, 2}[i] * time.Second
		})
		within := func(what string, excluded uint64, done func() bool) {
			t.Helper()
			if x.run(time.Minute, func() bool { return !done() }); !done() || x.e.stats.Excluded != excluded {
				x.fail("%d replicas: %s", n, what)
			}
		}
		x.attach()
		within("attach", 0, func() bool { return x.e.State() == Serving })
		if n > 1 {
			x.fall(0)
			within("exclusion", 1, func() bool { return !x.vol.Members[0].InSync })
			x.fall(0)
			within("join", 1, x.allInSync)
		}
		x.drainStore(0)
		within("move", x.e.stats.Excluded, func() bool { return x.left[0] })
	}
}

// An overloaded machine is late with its pings too.
func TestAttachOnOverloadedHosts(t *testing.T) {
	for n := 1; n <= 3; n++ {
		x := withLatency(drainable(t, 1, n), func(int, *wire.Request) time.Duration { return 3 * time.Second })
		x.attach()
		if x.run(time.Minute, func() bool { return x.e.State() != Serving }); x.e.State() != Serving || x.e.stats.Excluded > 0 {
			x.fail("%d replicas: the attach keeps starting again, or excludes one", n)
		}
	}
}

// A repeated seal needs no disk.
func TestAttachGoesOnWithoutDiskThatHangsAfterTheSeal(t *testing.T) {
	for _, hangs := range []wire.Kind{wire.Newer, wire.Read, wire.Flush, wire.Settle} {
		w := halfWritten(t, 1)
		clear(w.done)
		x := withLatency(w, func(i int, q *wire.Request) time.Duration {
			switch {
			case i != 1:
				return time.Millisecond
			case q.Kind == hangs:
				return never
			}
			return 0
		})
		x.attach()
		if x.run(3*time.Second, func() bool { return true }); x.e.State() != Serving {
			x.fail("a %s hangs on one member, and the attach waits", hangs)
		}
	}
}

// The guest's requests wait during a handover, so its flush is one of theirs.
func TestOverdueFlushOfHandoverIsReported(t *testing.T) {
	w := drainable(t, 1, 1)
	w.do(&Op{Kind: OpWrite, Len: 4096, Data: ones(4096)}, w.ok("write"))
	x := withLatency(w, func(int, *wire.Request) time.Duration { return never })
	x.step(&HandOver{Host: "host-2"})
	if x.run(reportWaitAfter, func() bool { return true }); x.e.Info().Oldest < reportWaitAfter {
		x.fail("the flush is not the oldest request")
	}
}

func TestWaitWithoutReplicaIsReported(t *testing.T) {
	for _, attaching := range []bool{false, true} {
		w := drainable(t, 1, 1)
		if w.fall(0); attaching {
			w.attach()
		}
		w.read(1)
		if w.settleFor(reportWaitAfter); w.e.Info().Oldest < reportWaitAfter {
			w.fail("the read is not the oldest request")
		}
	}
}
