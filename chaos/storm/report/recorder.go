package report

import (
	"math/bits"
	"slices"
	"sync"
	"time"
)

// This file implements Recorder, which collects the latencies and stalls of a run.

// Limits of a Recorder.
const (
	firstWidth = 125 * time.Millisecond
	maxSlots   = 480 // beyond this, the slot width doubles
	maxStalls  = 12
	minStall   = 100 * time.Millisecond
)

// Recorder aggregates client latencies over time, in bounded memory regardless of the run's length.
type Recorder struct {
	mu     sync.Mutex // guards the fields below
	start  time.Time
	width  time.Duration
	slots  []slot
	stalls []Stall // the longest ones, longest first
}

// slot is the latency histogram of one interval. Bucket i starts at about 2^(i/4) µs.
type slot struct {
	taken   [96]uint32
	lost    int
	longest time.Duration
}

// NewRecorder returns a Recorder whose clock starts now.
func NewRecorder() *Recorder { return &Recorder{start: time.Now(), width: firstWidth} }

// Since returns the time since the recorder was created.
func (r *Recorder) Since() time.Duration { return time.Since(r.start) }

// Add records an operation that started at began and has just ended. lost means that it got no
// response.
func (r *Recorder) Add(kind string, began time.Time, lost bool) {
	took := time.Since(began)
	r.mu.Lock()
	defer r.mu.Unlock()
	i := int(began.Sub(r.start) / r.width)
	for ; i >= maxSlots; i = int(began.Sub(r.start) / r.width) {
		r.widen()
	}
	for len(r.slots) <= i {
		r.slots = append(r.slots, slot{})
	}
	s := &r.slots[max(i, 0)]
	if lost {
		s.lost++
		return
	}
	s.taken[bucket(took)]++
	s.longest = max(s.longest, took)
	if took >= minStall {
		r.stall(Stall{AtMs: began.Sub(r.start).Milliseconds(), TookMs: took.Milliseconds(), Kind: kind})
	}
}

func (r *Recorder) stall(s Stall) {
	i, _ := slices.BinarySearchFunc(r.stalls, s, func(a, b Stall) int { return int(b.TookMs - a.TookMs) })
	if i < maxStalls {
		r.stalls = slices.Insert(r.stalls, i, s)
		r.stalls = r.stalls[:min(len(r.stalls), maxStalls)]
	}
}

// widen merges each pair of slots.
func (r *Recorder) widen() {
	r.width *= 2
	for i := range r.slots {
		if i%2 == 0 {
			r.slots[i/2] = r.slots[i]
			continue
		}
		to := &r.slots[i/2]
		for b, n := range r.slots[i].taken {
			to.taken[b] += n
		}
		to.lost += r.slots[i].lost
		to.longest = max(to.longest, r.slots[i].longest)
	}
	r.slots = r.slots[:(len(r.slots)+1)/2]
}

// bucket returns the histogram bucket of a latency. There are four buckets per doubling.
func bucket(took time.Duration) int {
	us := uint64(max(took.Microseconds(), 1))
	top := bits.Len64(us) - 1
	part := 0
	if top >= 2 {
		part = int(us>>(top-2)) & 3
	}
	return min(top*4+part, 95)
}

// floor returns the lower bound of a bucket in µs.
func floor(b int) int64 {
	top, part := b/4, b%4
	if top < 2 {
		return 1 << top
	}
	return 1<<top + int64(part)<<(top-2)
}

// Fill copies the recorded data into a round.
func (r *Recorder) Fill(x *Round) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x.WidthMs, x.Stalls = r.width.Milliseconds(), slices.Clone(r.stalls)
	for _, s := range r.slots {
		out := Slot{Lost: s.lost, LongestUs: s.longest.Microseconds()}
		for _, n := range s.taken {
			out.Ops += int(n)
		}
		out.MedianUs, out.P99Us = s.quantile(out.Ops, 50), s.quantile(out.Ops, 99)
		x.Slots = append(x.Slots, out)
		x.LongestMs = max(x.LongestMs, float64(out.LongestUs)/1000)
	}
}

func (s *slot) quantile(ops, percent int) int64 {
	left := ops * percent / 100
	for b, n := range s.taken {
		if left -= int(n); left < 0 {
			return floor(b)
		}
	}
	return s.longest.Microseconds()
}
