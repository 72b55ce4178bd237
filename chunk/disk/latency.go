package disk

import (
	"time"

	"github.com/cairnstore/cairn/internal/latency"
)

// Latency counts the operations of a File that wait for the device, by the time from their submission
// to their completion.
type Latency struct {
	Reads  latency.Histogram // those of ReadNow are not counted
	Writes latency.Histogram // direct and durable writes, and syncs
}

// Latency returns the counts since the file was opened.
func (d *File) Latency() Latency {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.took
}

// histogramOf returns the histogram that counts op, or nil.
func (l *Latency) histogramOf(op *Op) *latency.Histogram {
	switch {
	case op.Kind == Read:
		return &l.Reads
	case op.Kind == Sync, op.Kind == Write && (op.Direct || op.Durable):
		return &l.Writes
	}
	return nil
}

var started = time.Now()

// now reads only the monotonic clock.
func now() time.Duration { return time.Since(started) }
