// Package copier is the loop that copies a disk piece by piece: several pieces at a time, skipping
// what has no data, and with a cursor from which an interrupted copy resumes.
//
// It knows neither the source nor the destination, and leaves storing the cursor to its caller.
package copier

import (
	"context"
	"sync"
	"time"
)

// Piece is the size and alignment of one request, and Depth the number of requests in flight.
const (
	Piece = 1 << 20
	Depth = 4
)

// Job describes a copy of the bytes from Start to End.
type Job struct {
	Start, End int64 // Start is 0, or a cursor of an earlier run
	// Next returns the first offset at or after off that may need copying, or at least End. Its
	// arguments increase.
	Next func(off int64) int64
	// Copy copies n bytes at off. It is called concurrently, and ctx ends when another call fails.
	Copy func(ctx context.Context, off, n int64) error

	// Flush makes all finished copies durable. If it is set, it is called after each Interval, with
	// no copy in flight, and at the end.
	Flush    func() error
	Interval time.Duration
	// Commit, if set, is called after each Flush with a cursor below which everything is durable.
	Commit func(cursor int64) error
}

// Run performs the copy, and stops at the first error.
func (j Job) Run(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var inFlight sync.WaitGroup
	slots := make(chan struct{}, Depth)
	settle := func(cursor int64) error {
		inFlight.Wait()
		if err := context.Cause(ctx); err != nil || j.Flush == nil {
			return err
		}
		if err := j.Flush(); err != nil || j.Commit == nil {
			return err
		}
		return j.Commit(cursor)
	}
	settled := time.Now()
	for off := j.Start; off < j.End; off += Piece {
		if off = j.Next(off); off >= j.End {
			break
		}
		off -= off % Piece
		if slots <- struct{}{}; ctx.Err() != nil {
			break
		}
		at, n := off, min(Piece, j.End-off)
		inFlight.Go(func() {
			if err := j.Copy(ctx, at, n); err != nil {
				fail(err)
			}
			<-slots
		})
		if j.Flush != nil && at+n < j.End && time.Since(settled) >= j.Interval {
			if err := settle(at + n); err != nil {
				return err
			}
			settled = time.Now()
		}
	}
	return settle(j.End)
}
