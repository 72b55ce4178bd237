// Package latency counts durations in histograms.
package latency

import (
	"math/bits"
	"time"
)

// A Histogram has four buckets per octave, so a bucket's upper bound is at most 25% above any value
// in it.
//
//	0 1 2 3 | 4 5 6 7 | 8-9 10-11 12-13 14-15 | 16-19 …    µs
const (
	Buckets   = 4 * 29 // the last also counts everything above 2^30 µs (18 minutes)
	octaveMax = 30
)

// Histogram counts durations. The zero value is empty.
type Histogram struct {
	Counts [Buckets]uint64
	SumUs  uint64
	MaxUs  uint64
}

// Add counts one duration.
func (h *Histogram) Add(d time.Duration) {
	us := uint64(max(d.Microseconds(), 0))
	h.SumUs += us
	h.MaxUs = max(h.MaxUs, us)
	if us < 4 {
		h.Counts[us]++
		return
	}
	octave := bits.Len64(us) - 1 // ≥ 2
	if octave >= octaveMax {
		h.Counts[Buckets-1]++
		return
	}
	h.Counts[4*(octave-1)+int(us>>(octave-2)&3)]++
}

// BucketMaxUs returns the largest value of bucket i, in µs.
func BucketMaxUs(i int) uint64 {
	if i < 4 {
		return uint64(i)
	}
	octave, quarter := i/4+1, uint64(i%4)
	return 1<<octave + (quarter+1)<<(octave-2) - 1
}

// Count returns the number of durations added.
func (h *Histogram) Count() uint64 {
	n := uint64(0)
	for _, c := range h.Counts {
		n += c
	}
	return n
}

// QuantileUs returns an upper bound on the q-quantile in µs, for 0 < q ≤ 1. It returns 0 for an
// empty histogram.
func (h *Histogram) QuantileUs(q float64) uint64 {
	want := uint64(q * float64(h.Count()))
	seen := uint64(0)
	for i, c := range h.Counts {
		if seen += c; seen > 0 && seen >= want {
			return min(BucketMaxUs(i), h.MaxUs)
		}
	}
	return h.MaxUs
}
