package retry

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestPausesDoubleUpToTheirLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w, last := NewSet(slog.New(slog.DiscardHandler)), Work{"volume", "v"}, time.Now()
		var pausesMs []int64
		s.Run(t.Context(), w, func() error {
			if listed := s.Err(w) != nil; listed != (len(pausesMs) > 0) {
				t.Errorf("attempt %d: listed is %v", len(pausesMs)+1, listed)
			}
			if pausesMs, last = append(pausesMs, time.Since(last).Milliseconds()), time.Now(); len(pausesMs) < 9 {
				return errors.New("not yet")
			}
			return nil
		})
		if want := []int64{0, 200, 400, 800, 1600, 3200, 6400, 10000, 10000}; !slices.Equal(pausesMs, want) || len(s.Failures()) > 0 {
			t.Errorf("pauses %v, want %v; still listed: %v", pausesMs, want, s.Failures())
		}
	})
}

func TestWakeEndsAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s, attempts := NewSet(slog.New(slog.DiscardHandler)), make(chan struct{}, 8)
		go s.Run(ctx, Work{}, func() error { attempts <- struct{}{}; return errors.New("no") })
		synctest.Wait()
		s.Wake()
		synctest.Wait()
		if len(attempts) != 2 || len(s.Failures()) != 1 {
			t.Errorf("%d attempts, and listed: %v", len(attempts), s.Failures())
		}
		cancel()
		synctest.Wait()
		if len(s.Failures()) != 0 {
			t.Errorf("listed after the end: %v", s.Failures())
		}
	})
}
