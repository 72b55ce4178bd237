// This file limits the rate of copies.

package copier

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
)

// catchUp is how much lost time a copy may make up for. It bounds the burst after a stall.
const catchUp = 100 * time.Millisecond

// Limit is a rate that copies share. A nil Limit is unlimited.
type Limit struct {
	bytesPerSecond float64

	mu   sync.Mutex
	next time.Time // when the next piece may start
}

// NewLimit returns a Limit, or nil for 0.
func NewLimit(bytesPerSecond uint64) *Limit {
	if bytesPerSecond == 0 {
		return nil
	}
	return &Limit{bytesPerSecond: float64(bytesPerSecond), next: time.Now()}
}

// Wait returns when n more bytes may be copied. It fails only if ctx ends.
func (l *Limit) Wait(ctx context.Context, n int64) error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	now := time.Now()
	wait := max(l.next.Sub(now), -catchUp)
	l.next = now.Add(wait + time.Duration(float64(n)/l.bytesPerSecond*float64(time.Second)))
	l.mu.Unlock()
	return linux.Sleep(ctx, wait)
}
