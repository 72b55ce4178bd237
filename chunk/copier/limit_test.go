package copier

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimitSavesLittleDuringAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := (&disk{durable: map[int64]int64{}, failAfter: 1000}).job(0)
		j.Limit = NewLimit(Piece)
		<-time.After(time.Hour)
		began := time.Now()
		if err := j.Run(t.Context()); err != nil || time.Since(began) != 4*time.Second-catchUp {
			t.Errorf("%v after %v of virtual time", err, time.Since(began))
		}
	})
}

func TestCopyCancelledWhileLimitedKeepsItsCursor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		d := &disk{durable: map[int64]int64{}, failAfter: 1000}
		j := d.job(0)
		j.Limit = NewLimit(1)
		if err := j.Run(ctx); !errors.Is(err, context.DeadlineExceeded) || d.cursor != Piece {
			t.Errorf("%v, cursor %d", err, d.cursor)
		}
	})
}

func TestNewRateAppliesToAWaitingCopy(t *testing.T) {
	for rate, want := range map[uint64]time.Duration{0: 4 * time.Second, 50: 16 * time.Second, 100: 10 * time.Second, 200: 7 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			l, began := &Limit{}, time.Now()
			unlimited := l.Wait(t.Context(), 1<<40)
			l.SetRate(100)
			time.AfterFunc(4*time.Second, func() { l.SetRate(rate) })
			first := l.Wait(t.Context(), 1000)
			delayed := l.Delaying()
			if err := errors.Join(unlimited, first, l.Wait(t.Context(), 0)); err != nil || time.Since(began) != want || !delayed || l.Delaying() {
				t.Errorf("at %d: %v after %v of virtual time; delayed: %v, then %v", rate, err, time.Since(began), delayed, l.Delaying())
			}
		})
	}
}
