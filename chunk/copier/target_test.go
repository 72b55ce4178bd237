package copier

import (
	"context"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// cachingDevice keeps single bytes, by offset, and never makes them durable.
type cachingDevice struct {
	Device
	bytes          map[int64]byte
	lost           uint64
	reads, flushes int
}

func (d *cachingDevice) Lost() uint64 { return d.lost }
func (d *cachingDevice) Flush() error { d.flushes++; return nil }

func (d *cachingDevice) ReadAt(p []byte, off int64) (int, error) {
	d.reads++
	p[0] = d.bytes[off]
	return 1, nil
}

func (d *cachingDevice) WriteAt(p []byte, off int64) (int, error) {
	d.bytes[off] = p[0]
	return 1, nil
}

func TestCursorDoesNotPassWritesLostInAReconnect(t *testing.T) {
	for powerLoss, want := range map[bool]status.Kind{false: status.OK, true: status.Unavailable} {
		dev := &cachingDevice{bytes: map[int64]byte{}}
		to, committed := &Target{Device: dev}, false
		job := Job{End: 3 * Piece, Depth: 1, Interval: time.Hour, Flush: to.Flush, Next: func(off int64) int64 { return off }}
		job.Commit = func(int64) error { committed = true; return nil }
		job.Copy = func(_ context.Context, off, _ int64) error {
			if off == Piece {
				if dev.lost++; powerLoss {
					clear(dev.bytes)
				}
			}
			_, err := to.WriteAt([]byte{1}, off)
			return err
		}
		if err := job.Run(t.Context()); status.Of(err) != want || committed == powerLoss || dev.reads != 1 {
			t.Errorf("power loss %v: committed %v after %d reads: %v", powerLoss, committed, dev.reads, err)
		}
		if err := to.Flush(); status.Of(err) != want {
			t.Errorf("power loss %v: the next flush: %v", powerLoss, err)
		}
	}
}

func TestTargetBoundsItsListOfWrites(t *testing.T) {
	dev := &cachingDevice{bytes: map[int64]byte{}}
	to := &Target{Device: dev}
	for off := range int64(maxUnflushed + 1) {
		if _, err := to.WriteAt([]byte{1}, off); err != nil {
			t.Fatal(err)
		}
	}
	if len(to.unflushed) != 1 || dev.flushes != 1 || dev.reads != 0 {
		t.Errorf("%d writes are listed after %d flushes and %d reads", len(to.unflushed), dev.flushes, dev.reads)
	}
}
