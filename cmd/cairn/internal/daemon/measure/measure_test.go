package measure

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// timedVolume has a clock that only requests and pauses advance. A request takes 1 ms, and a flush 3 ms.
type timedVolume struct {
	busy, paused, written atomic.Int64
	flushes, failAt       int
}

func (v *timedVolume) ReadAt(b []byte, off int64) (int, error) {
	if off+int64(len(b)) > VolumeBytes {
		return 0, syscall.EINVAL
	}
	v.busy.Add(int64(time.Millisecond))
	return len(b), nil
}

func (v *timedVolume) WriteAt(b []byte, off int64) (int, error) {
	v.written.Add(int64(len(b)))
	return v.ReadAt(b, off)
}

func (v *timedVolume) Flush() error {
	v.busy.Add(int64(3 * time.Millisecond))
	if v.flushes++; v.flushes == v.failAt {
		return syscall.EIO
	}
	return nil
}

func (v *timedVolume) load(each time.Duration, paced bool) *Load {
	l := New(v, each, paced)
	l.now = func() time.Duration { return time.Duration(v.busy.Load() + v.paused.Load()) }
	l.sleep = func(_ context.Context, d time.Duration) error { v.paused.Add(int64(d)); return nil }
	return l
}

func TestWrites(t *testing.T) {
	v := &timedVolume{}
	f, err := v.load(10*time.Second, false).Writes(t.Context())
	if err != nil || f.Small.Median != 4*time.Millisecond || f.Flush.P99 != 3*time.Millisecond || f.BytesPerSecond>>20 != 16*1000/19 {
		t.Errorf("%+v, %v", f, err)
	}
	if v.paused.Load() > 0 || v.written.Load() > maxWritten+VolumeBytes {
		t.Errorf("paused for %d ns, and wrote %d bytes", v.paused.Load(), v.written.Load())
	}
}

func TestPacedLoadLeavesMostTimeAndKeepsItsFigures(t *testing.T) {
	v := &timedVolume{}
	f, err := v.load(10*time.Second, true).Reads(t.Context())
	if err != nil || f.Small.Median != time.Millisecond || f.BytesPerSecond>>20 != 1000 {
		t.Errorf("%+v, %v", f, err)
	}
	if share := float64(v.busy.Load()) / float64(v.busy.Load()+v.paused.Load()); share > 0.21 {
		t.Errorf("the load took %.2f of the time", share)
	}
}

func TestErrorsEndTheLoad(t *testing.T) {
	for failAt := 1; failAt <= 1+2*minSteps; failAt++ {
		if _, err := (&timedVolume{failAt: failAt}).load(0, false).Writes(t.Context()); !errors.Is(err, syscall.EIO) {
			t.Errorf("flush %d fails: %v", failAt, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := new(timedVolume).load(time.Hour, false).Reads(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("after a cancel: %v", err)
	}
}
