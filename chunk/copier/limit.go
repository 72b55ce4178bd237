// This file limits the rate of copies.

package copier

import (
	"context"
	"sync"
	"time"
)

// catchUp is how much lost time a copy may make up for. It bounds the burst after a stall.
const catchUp = 100 * time.Millisecond

// Limit is a rate that copies share. A nil or zero Limit is unlimited.
type Limit struct {
	mu             sync.Mutex
	bytesPerSecond float64
	next           time.Time     // when the next piece may start
	changed        chan struct{} // closed when the rate changes
}

// NewLimit returns a Limit, or nil for 0.
func NewLimit(bytesPerSecond uint64) *Limit {
	if bytesPerSecond == 0 {
		return nil
	}
	l := &Limit{}
	l.SetRate(bytesPerSecond)
	return l
}

// SetRate changes the rate, also for the copies that are waiting. 0 means no limit.
func (l *Limit) SetRate(bytesPerSecond uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rate := float64(bytesPerSecond)
	if rate == l.bytesPerSecond {
		return
	}
	if l.changed != nil {
		close(l.changed)
	}
	l.next, l.bytesPerSecond, l.changed = rescale(l.next, l.bytesPerSecond, rate), rate, make(chan struct{})
}

// rescale returns when a wait ends if the rest of it passes at another rate.
func rescale(end time.Time, from, to float64) time.Time {
	now := time.Now()
	if to == 0 {
		return now
	}
	return now.Add(time.Duration(float64(max(0, end.Sub(now))) * from / to))
}

// Delaying reports whether a copy would have to wait now.
func (l *Limit) Delaying() bool {
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.next.After(time.Now())
}

// Wait returns when n more bytes may be copied. It fails only if ctx ends.
func (l *Limit) Wait(ctx context.Context, n int64) error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	now := time.Now()
	start, rate, changed := now.Add(max(l.next.Sub(now), -catchUp)), l.bytesPerSecond, l.changed
	if rate > 0 {
		l.next = start.Add(time.Duration(float64(n) / rate * float64(time.Second)))
	}
	l.mu.Unlock()
	for ctx.Err() == nil && time.Until(start) > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(time.Until(start)):
		case <-changed:
			l.mu.Lock()
			start, rate, changed = rescale(start, rate, l.bytesPerSecond), l.bytesPerSecond, l.changed
			l.mu.Unlock()
		}
	}
	return ctx.Err()
}
