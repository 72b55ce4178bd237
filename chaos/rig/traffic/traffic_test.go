package traffic

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

var errFailed = errors.New("failed")

func TestJobReportsAnEarlyEnd(t *testing.T) {
	for _, result := range []error{nil, errFailed} {
		synctest.Test(t, func(t *testing.T) {
			end := make(chan error)
			j := Start(t.Context(), func(context.Context) error { return <-end })
			if err := j.Alive(); err != nil {
				t.Errorf("before the end: %v", err)
			}
			end <- result
			synctest.Wait()
			if err := j.Alive(); err == nil || result != nil && !errors.Is(err, result) {
				t.Errorf("after the result %v, Alive returns %v", result, err)
			}
			if first, second := j.Stop(), j.Stop(); !errors.Is(first, result) || !errors.Is(second, result) {
				t.Errorf("after the result %v, Stop returns %v and then %v", result, first, second)
			}
		})
	}
}

func TestBesideReturnsBothErrors(t *testing.T) {
	err := Beside(t.Context(), func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }, func() error { return errFailed })
	if !errors.Is(err, errFailed) || !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
}

func TestRepeatKeepsItsPace(t *testing.T) {
	const ms = time.Millisecond
	takes := []time.Duration{2 * ms, 35 * ms, ms, 3 * ms} // the last one fails
	for pace, want := range map[Pace][]time.Duration{
		{}:                  {0, 2 * ms, 37 * ms, 38 * ms},
		{Interval: 10 * ms}: {0, 10 * ms, 45 * ms, 55 * ms},
		{Pause: 10 * ms}:    {0, 12 * ms, 57 * ms, 68 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			var starts []time.Duration
			began := time.Now()
			s, err := pace.Repeat(t.Context(), func(n int64) error {
				starts = append(starts, time.Since(began))
				if time.Sleep(takes[n]); int(n) == len(takes)-1 {
					return errFailed
				}
				return nil
			})
			if !errors.Is(err, errFailed) || !slices.Equal(starts, want) || !slices.Equal(s.Ms, []float64{1, 2, 3, 35}) {
				t.Errorf("%+v: requests at %v, want %v; %+v, %v", pace, starts, want, s, err)
			}
		})
	}
}

func TestRepeatSendsAtLeastOneRequest(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if s, err := (Pace{}).Repeat(ctx, func(int64) error { return nil }); err != nil || len(s.Ms) != 1 {
		t.Fatal(s, err)
	}
}
