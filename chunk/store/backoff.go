package store

import "time"

// A read that fails may succeed later: disks, cables and controllers recover.
// A failing read can also block its disk for seconds, so the pauses between tries grow.
const (
	backoffMin = time.Second
	backoffMax = 10 * time.Minute
)

// backoff spaces the tries of one read. Its times are those of Step.
type backoff struct {
	pause time.Duration // after the last failure; 0 if there was none, and otherwise ≤ backoffMax
	until time.Duration
}

func (b *backoff) failed(now time.Duration) {
	b.pause = min(max(2*b.pause, backoffMin), backoffMax)
	b.until = now + b.pause
}

func (b *backoff) waits(now time.Duration) bool { return deadline(b.until).ahead(now, b.pause) }
