// This file computes pauses that double.

package retry

import "time"

// Backoff describes pauses that double from First up to Max. The caller keeps the last pause or
// counts its failures, and decides when to start again.
type Backoff struct{ First, Max time.Duration }

// Next returns the pause that follows last. That is First if last is 0.
func (b Backoff) Next(last time.Duration) time.Duration { return min(max(2*last, b.First), b.Max) }

// After returns the pause that follows n earlier ones. That is First if n is 0.
func (b Backoff) After(n int) time.Duration {
	pause := b.Next(0)
	for ; n > 0 && pause < b.Max; n-- {
		pause = b.Next(pause)
	}
	return pause
}
