package copier

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"
)

// disk records copies. Those that were not flushed are lost in a crash.
type disk struct {
	mu               sync.Mutex
	cached, durable  map[int64]int64 // length by offset
	cursor           int64
	steps, failAfter int
}

var errCrash = errors.New("crash")

func (d *disk) step(f func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.steps++; d.steps > d.failAfter {
		return errCrash
	}
	f()
	return nil
}

const end = 9*Piece + 512

// data lists offsets with data; two are in one piece.
var data = []int64{0, Piece + 7, Piece + 9, 2 * Piece, 6*Piece - 1, 9*Piece + 1}

var wanted = map[int64]int64{0: Piece, Piece: Piece, 2 * Piece: Piece, 5 * Piece: Piece, 9 * Piece: 512}

func (d *disk) job(interval time.Duration) Job {
	d.cached, d.steps = map[int64]int64{}, 0
	return Job{
		Start: d.cursor, End: end, Interval: interval,
		Next: func(off int64) int64 {
			if i, _ := slices.BinarySearch(data, off); i < len(data) {
				return data[i]
			}
			return end
		},
		Copy:   func(_ context.Context, off, n int64) error { return d.step(func() { d.cached[off] = n }) },
		Flush:  func() error { return d.step(func() { maps.Copy(d.durable, d.cached) }) },
		Commit: func(cursor int64) error { return d.step(func() { d.cursor = cursor }) },
	}
}

func TestCopyResumesAfterACrashAtEveryStep(t *testing.T) {
	for _, interval := range []time.Duration{0, time.Hour} {
		for at, crashed := 0, true; crashed; at++ {
			d := &disk{durable: map[int64]int64{}, failAfter: at}
			err := d.job(interval).Run(t.Context())
			if crashed = d.steps > at; crashed != errors.Is(err, errCrash) {
				t.Fatalf("interval %v, crash at step %d: %v", interval, at, err)
			}
			from := d.cursor
			if interval == 0 && at >= 3 && from == 0 {
				t.Errorf("crash at step %d: the cursor has not advanced", at)
			}
			d.failAfter = 1000
			if err := d.job(interval).Run(t.Context()); err != nil || d.cursor != end || !maps.Equal(d.durable, wanted) {
				t.Fatalf("interval %v, crash at step %d: %v, cursor %d, copied %v", interval, at, err, d.cursor, d.durable)
			}
			for off := range d.cached {
				if off < from {
					t.Errorf("interval %v, crash at step %d: offset %d was copied again after cursor %d", interval, at, off, from)
				}
			}
		}
	}
}

func TestCancelledCopyCommitsNothing(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	d := &disk{durable: map[int64]int64{}, failAfter: 1000}
	j := d.job(time.Hour)
	j.Copy = func(context.Context, int64, int64) error { cancel(); return nil }
	if err := j.Run(ctx); !errors.Is(err, context.Canceled) || d.cursor != 0 {
		t.Errorf("%v, cursor %d", err, d.cursor)
	}
}
