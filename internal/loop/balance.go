// This file moves tasks between loops, so that the process uses as many threads as its load needs:
//
//   - Under light load, all tasks gather on the first loop, which then seldom has to park.
//   - Otherwise a volume's tasks are on its home loop, where a request wakes no other thread.
//   - If that is saturated, they spread over others for as long as they need them.

package loop

import (
	"sync/atomic"
	"time"
)

// Loads are percentages of the time, measured over loadPeriod.
const (
	loadPeriod = 100 * time.Millisecond
	saturated  = 80 // a loop sheds tasks from here on
	calm       = 50 // a task returns if its home loop stays below this
	minGain    = 10 // by which a move must lower the load of the busier loop

	// Tasks gather once the sum of all loads has been below light for lightFor, and part above crowded.
	light, crowded = 45, 60
	lightFor       = time.Second
)

// gathering is the decision whether all tasks should be on the first loop.
var gathering struct {
	on      atomic.Bool
	heavyAt atomic.Int64 // when the load was last not light
}

func decideGathering(total int, at time.Duration) {
	if total >= light {
		gathering.heavyAt.Store(int64(at))
	}
	if total > crowded {
		gathering.on.Store(false)
	} else if at-time.Duration(gathering.heavyAt.Load()) >= lightFor {
		gathering.on.Store(true)
	}
}

// readLoads returns the load of each loop, and their sum.
func readLoads(at time.Duration) (loads [maxLoops]int, total int) {
	for n := range pool.loops {
		if l := pool.loops[n].Load(); l != nil {
			loads[n] = l.gauge.get(at)
			total += loads[n]
		}
	}
	return loads, total
}

// meter measures a share of the time. Its owner's Loop.mu guards it.
type meter struct{ since, busy time.Duration }

// read ends the period and returns its load, if it is due.
func (m *meter) read(at time.Duration) (load int, due bool) {
	if at-m.since < loadPeriod {
		return 0, false
	}
	load = int(100 * m.busy / (at - m.since))
	*m = meter{since: at}
	return load, true
}

// gauge publishes a loop's load to the other loops.
type gauge struct{ load, at atomic.Int64 }

func (g *gauge) set(load int, at time.Duration) {
	g.load.Store(int64(load))
	g.at.Store(int64(at))
}

// get counts a loop as idle if it has not woken to measure itself.
func (g *gauge) get(at time.Duration) int {
	if at-time.Duration(g.at.Load()) > 2*loadPeriod {
		return 0
	}
	return int(g.load.Load())
}

// noteWork accounts for a round of work. The caller must hold l.mu.
func (l *Loop) noteWork(began time.Duration) {
	at := now()
	l.meter.busy += at - began
	if load, due := l.meter.read(at); due {
		l.gauge.set(load, at)
		_, total := readLoads(at)
		decideGathering(total, at)
	}
}

// destination returns the number of the loop on which a task with this load should run.
func destination(loads []int, here, home, load int) int {
	if loads[home]+load < calm {
		return home
	}
	best := here
	for n := range loads {
		if loads[n] < loads[best] {
			best = n
		}
	}
	if loads[here] < saturated || max(loads[here]-load, loads[best]+load) > loads[here]-minGain {
		return here
	}
	return best
}

// rebalance reports whether it has moved a task that l was about to resume. It may release l.mu meanwhile.
func (l *Loop) rebalance(t *Task, at time.Duration) bool {
	load, due := t.meter.read(at)
	if !due && (!t.gathered || gathering.on.Load()) {
		return false
	}
	n, gathered := 0, t.gathered
	switch t.gathered = gathering.on.Load(); {
	case t.gathered:
	case gathered:
		n = t.home.number
	default:
		loads, _ := readLoads(at)
		n = destination(loads[:len(pool.loops)], l.number, t.home.number, load)
	}
	if n == l.number {
		return false
	}
	l.mu.Unlock()
	defer l.mu.Lock()
	to, err := numbered(n)
	return err == nil && t.move(l, to, load)
}

// move hands a task that is about to run to another loop, and reports whether it has. That loop's poller
// reports the descriptors that are ready, so no event is lost.
func (t *Task) move(from, to *Loop, load int) bool {
	first, second := from, to
	if first.number > second.number {
		first, second = second, first
	}
	first.mu.Lock()
	defer first.mu.Unlock()
	second.mu.Lock()
	defer second.mu.Unlock()
	ids := make([]int32, len(t.watches))
	for i, w := range t.watches {
		var err error
		if ids[i], err = to.register(w.fd, w.events, w.source); err != nil {
			for k := range i {
				_ = to.unregister(t.watches[k].fd, ids[k]) // it was just registered
			}
			return false
		}
	}
	for i, w := range t.watches {
		_ = from.unregister(w.fd, w.id) // the source is gone even if that fails
		w.id = ids[i]
	}
	at := now()
	if load >= minGain { // the other tasks decide on what is left
		from.gauge.set(max(from.gauge.get(at)-load, 0), at)
		to.gauge.set(to.gauge.get(at)+load, at)
		from.meter, to.meter = meter{since: at}, meter{since: at}
	}
	t.loop.Store(to)
	to.enqueue(t)
	return true
}
