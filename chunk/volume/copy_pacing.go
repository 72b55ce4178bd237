// This file paces background transfers so that they yield to client I/O.

package volume

import (
	"math"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// Paces gives one engine the cluster's settings for background work, which may change at any time.
// Its methods are called with the engine's lock held and must not block.
type Paces interface {
	// MayCopy reports whether both stores are below their maximum rate. minimum is the rate, in bytes
	// per second, that all copies of the volume keep however busy its guest is.
	MayCopy(now time.Duration, from, to ids.StoreID) (minimum int64, ok bool)
	// Copied charges a store for a read or a write.
	Copied(now time.Duration, store ids.StoreID, bytes int)
	// ComparePeriod returns the time in which every chunk is to be compared, or 0 if metadata does not
	// record comparisons.
	ComparePeriod() time.Duration
}

// copyLimit returns the volume's own limit for copies, in bytes per second.
func (c *Config) copyLimit() int64 {
	if c.Paces != nil {
		return math.MaxInt64
	}
	return 256 << 20
}

// mayCopy reports whether a background transfer may send a run of n bytes now. If not, the transfer
// is queued until resumeCopies.
func (e *Engine) mayCopy(t *transfer, n int) bool {
	if !t.held && !e.takeCopy(t, n) {
		t.held = true
		e.heldCopies = append(e.heldCopies, t)
	}
	return !t.held
}

// takeCopy charges a run of n bytes to the volume, the host and the stores, if all of them allow it.
func (e *Engine) takeCopy(t *transfer, n int) bool {
	var both [2]*replica
	ends := both[:0] // the source and the target, of which a transfer may lack one
	if e.cfg.Paces != nil {
		ends = slices.Compact(append(append(ends, t.from[:min(len(t.from), 1)]...), t.to...)) // a read-back has one store at both
	}
	if len(ends) > 0 {
		minimum, ok := e.cfg.Paces.MayCopy(e.now, ends[0].store, ends[len(ends)-1].store)
		if t.capped = !ok; t.capped {
			return false
		}
		e.pace.SetMinimum(minimum)
	}
	if e.pace.Yield(e.now, !e.inFlight.empty() || e.flushAwaited()) {
		return false
	}
	if !e.pace.Take(e.now, n) || e.cfg.Budget != nil && !e.cfg.Budget.Take(e.now, n) {
		return false
	}
	e.pace.Sent()
	for _, r := range ends {
		e.cfg.Paces.Copied(e.now, r.store, n)
	}
	return true
}

// resumeCopies resumes the queued transfers, longest waiting first.
func (e *Engine) resumeCopies() {
	if len(e.heldCopies) == 0 {
		return
	}
	held := e.heldCopies
	e.heldCopies = nil
	for i, t := range held {
		if t.held = false; t.over || !t.live() {
			continue
		}
		e.runTransfer(t)
		if t.held && !t.capped { // the budget is exhausted for the others too
			for _, o := range held[i+1:] {
				o.held = true
			}
			e.heldCopies = slices.Concat(held[i+1:], e.heldCopies)
			return
		}
	}
}
