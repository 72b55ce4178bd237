// This file runs the work on pieces concurrently.

package backup

import (
	"context"
	"math/bits"
	"sync"
	"time"
)

const (
	// workers is the number of pieces in progress. Most of them wait for the storage.
	workers = 8
	// saveEvery is the interval at which a backup or a restore records its progress.
	saveEvery = 4 * time.Second
)

// group runs functions on at most `workers` goroutines, until the first fails.
type group struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	slots  chan struct{} // nil in a simulation
	wg     sync.WaitGroup
}

func (r *Repo) newGroup(ctx context.Context) *group {
	g := &group{}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	if r.sim == nil {
		g.slots = make(chan struct{}, workers)
	}
	return g
}

func (g *group) failed() bool { return g.ctx.Err() != nil }

// start runs do as soon as a goroutine is free, unless the group has failed by then.
func (g *group) start(do func(ctx context.Context) error) {
	run := func() {
		if g.failed() {
			return
		}
		if err := do(g.ctx); err != nil {
			g.cancel(err)
		}
	}
	if g.slots == nil {
		run()
		return
	}
	g.slots <- struct{}{}
	g.wg.Go(func() {
		defer func() { <-g.slots }()
		run()
	})
}

// wait ends the group and returns its first error.
func (g *group) wait() error {
	g.wg.Wait()
	defer g.cancel(nil)
	return context.Cause(g.ctx)
}

// forEachPiece calls do concurrently for every marked piece and stops at the first error.
func (r *Repo) forEachPiece(ctx context.Context, marked uint64, do func(ctx context.Context, piece int) error) error {
	g := r.newGroup(ctx)
	for m := marked; m != 0; m &= m - 1 {
		g.start(func(ctx context.Context) error { return do(ctx, bits.TrailingZeros64(m)) })
	}
	return g.wait()
}

// newTimer returns a function that reports whether it is time to record progress. A clock that is
// set back counts as well.
func (r *Repo) newTimer() (due func() bool) {
	began := r.now()
	return func() bool { return r.now().Sub(began).Abs() >= saveEvery }
}

// buffer holds a piece in any encoding.
type buffer [PieceBytes + 4096]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// withBuffer lends a buffer to do. After a failure it is not reused, because a request that was
// abandoned may still refer to it.
func withBuffer(do func(buf []byte) error) error {
	buf := buffers.Get().(*buffer)
	err := do(buf[:])
	if err == nil {
		buffers.Put(buf)
	}
	return err
}
