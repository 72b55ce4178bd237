package sim

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"time"
)

// world is the simulated cluster and its event queue. Everything runs on the caller's goroutine,
// and the production cores start no goroutines, so the seed alone determines the order of events.
type world struct {
	cfg    Config
	rng    *rand.Rand // latencies and other runtime choices
	now    time.Duration
	queue  eventHeap
	pushed uint64 // orders events with the same time
	step   uint64 // logical time; advances with every invocation and response
	hash   uint64
	stats  Stats
	traces []Line // nil unless traced
	failed *Failure

	shape    shape
	nodes    []*node
	gates    []*gateway
	meta     *meta
	operator *controller
	check    *checker
	load     *load
	faults   *injector
	clones   []*clone
	tail     *tail
	vms      *vms        // nil in runs without VMs
	secrets  *secrets    // nil in runs without encryption
	tasks    *tasks      // nil in runs without tasks
	sick     *sickRun    // nil in runs without sick disks
	large    *largeLoad  // nil in runs without large requests
	healing  *healingRun // nil in runs whose faults all end

	compression *compressionRun // nil in runs without compression

	reached map[string]int // counts of rare situations, which tests require their runs to reach

	processes map[*process]bool // waiting coroutines
	running   *process          // the running coroutine, or nil
}

// maxEvents limits the events per client operation. A typical run has 10 to 40.
const maxEvents = 2000

// event is a function scheduled for a point in simulated time.
type event struct {
	at  time.Duration
	seq uint64
	do  func()
}

type eventHeap []event

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].seq < h[j].seq
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *eventHeap) Push(x any)   { *h = append(*h, x.(event)) }
func (h *eventHeap) Pop() any {
	old := *h
	e := old[len(old)-1]
	old[len(old)-1] = event{}
	*h = old[:len(old)-1]
	return e
}

// after schedules f to run after d.
func (w *world) after(d time.Duration, f func()) {
	w.pushed++
	heap.Push(&w.queue, event{w.now + max(d, 0), w.pushed, f})
}

// runUntil processes events until ok returns true, simulated time passes limit, or a check fails.
// It reports whether ok returned true.
func (w *world) runUntil(limit time.Duration, ok func() bool) bool {
	for w.failed == nil {
		if ok() {
			return true
		}
		if len(w.queue) == 0 || w.queue[0].at > limit {
			return false
		}
		e := heap.Pop(&w.queue).(event)
		w.now = e.at
		if w.stats.Events++; w.stats.Events > maxEvents*uint64(w.cfg.Steps) {
			w.violate("P7", "livelock: %d events for %d operations; %s", w.stats.Events, w.load.begun, w.picture())
		}
		e.do()
	}
	return false
}

// tick advances and returns the logical time.
func (w *world) tick() uint64 {
	w.step++
	return w.step
}

// span draws a duration uniformly from [lo, hi).
func (w *world) span(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.rng.Int64N(int64(hi-lo)))
}

// chance returns true with probability 1/n.
func (w *world) chance(n int) bool { return w.rng.IntN(n) == 0 }

// note mixes an event into the state hash and, if tracing is on, appends it to the trace. It calls
// text only when tracing. who and what are hashed; the text is not.
func (w *world) note(who, what string, text func() string, facts ...uint64) {
	w.mix(uint64(w.now))
	for _, s := range [...]string{who, what} {
		for i := 0; i < len(s); i++ {
			w.hash = (w.hash ^ uint64(s[i])) * 0x100000001b3 // FNV-1a
		}
	}
	for _, f := range facts {
		w.mix(f)
	}
	if w.traces != nil {
		w.traces = append(w.traces, Line{At: w.now, Who: who, What: what, Text: text()})
	}
}

func (w *world) mix(x uint64) {
	w.hash = (w.hash ^ x) * 0x9e3779b97f4a7c15
	w.hash ^= w.hash >> 29
}

// violate stops the run with a violated guarantee.
func (w *world) violate(guarantee, format string, args ...any) {
	if w.failed == nil {
		w.failed = &Failure{Guarantee: guarantee, At: w.now, Text: fmt.Sprintf(format, args...)}
		w.note("checker", guarantee, func() string { return w.failed.Text })
	}
}
