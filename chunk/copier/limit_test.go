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
