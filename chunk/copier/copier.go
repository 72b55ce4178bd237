// Package copier is the loop that copies a disk piece by piece: several pieces at a time, skipping
// what has no data, within a rate limit, and with a cursor from which an interrupted copy resumes.
//
// It knows neither the source nor the destination, and leaves storing the cursor to its caller.
package copier

import (
	"cmp"
	"context"
	"time"
)

// Piece is the size and alignment of one request, and Depth the usual number of requests in flight.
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

	Limit *Limit           // counts the bytes that are passed to Copy
	Depth int              // calls of Copy at a time, if not the usual number; see NewGroup
	Now   func() time.Time // measures Interval; nil for time.Now
}

// Run performs the copy, and stops at the first error.
func (j Job) Run(ctx context.Context) (err error) {
	for {
		if j.Start, err = j.Round(ctx); err != nil || j.Start == j.End {
			return err
		}
	}
}

// Round performs the copy up to its first Flush and Commit, and returns the cursor. It is for callers
// whose ranges can change between rounds.
func (j Job) Round(ctx context.Context) (cursor int64, err error) {
	g := NewGroup(ctx, cmp.Or(j.Depth, Depth))
	cursor = j.startPieces(g)
	if err = g.Wait(); err == nil && j.Flush != nil {
		err = j.settle(cursor)
	}
	if err != nil {
		return j.Start, err
	}
	return cursor, nil
}

// startPieces starts copies until a Flush is due, and returns the offset that they reach unless g fails.
func (j Job) startPieces(g *Group) int64 {
	if j.Now == nil {
		j.Now = time.Now
	}
	began := j.Now()
	for off := j.Start; off < j.End && !g.failed(); off += Piece {
		if off = j.Next(off); off >= j.End {
			break
		}
		off -= off % Piece
		at, n := off, min(Piece, j.End-off)
		if j.Limit.Wait(g.ctx, n) != nil {
			break
		}
		g.Start(func(ctx context.Context) error { return j.Copy(ctx, at, n) })
		if j.Flush != nil && j.Now().Sub(began).Abs() >= j.Interval { // also if the clock was set back
			return at + n
		}
	}
	return j.End
}

func (j Job) settle(cursor int64) error {
	if err := j.Flush(); err != nil || j.Commit == nil {
		return err
	}
	return j.Commit(cursor)
}
