// This file sends one request at a time, and measures each.

package traffic

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// Pace limits the rate of a client. With the zero value, each request follows the previous one at once.
type Pace struct {
	Interval time.Duration // from the start of a request to the start of the next, without catching up after a stall
	Pause    time.Duration // from the end of a request to the start of the next
}

// A Series describes at least one request.
type Series struct {
	Ms        []float64 // the latency of each, ascending
	PerSecond float64
}

// P99Ms returns the 99th percentile of the latencies.
func (s Series) P99Ms() float64 { return s.Ms[len(s.Ms)*99/100] }

// Repeat calls request with 0, 1, 2 and so on, until it fails or ctx ends. It calls it at least once, and
// waits for the last call. The end of ctx is not an error.
func (p Pace) Repeat(ctx context.Context, request func(n int64) error) (s Series, err error) {
	began := time.Now()
	for due := began; ; {
		start := time.Now()
		err = request(int64(len(s.Ms)))
		end := time.Now()
		s.Ms = append(s.Ms, float64(end.Sub(start))/float64(time.Millisecond))
		wait := max(due.Add(p.Interval).Sub(end), p.Pause)
		if due = end.Add(wait); err != nil || ctx.Err() != nil || wait > 0 && linux.Sleep(ctx, wait) != nil {
			break
		}
	}
	s.PerSecond = float64(len(s.Ms)) / time.Since(began).Seconds()
	slices.Sort(s.Ms)
	return s, err
}
