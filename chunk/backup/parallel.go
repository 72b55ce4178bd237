// This file runs the work on pieces concurrently and within rate limits, and lends buffers for it.

package backup

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
)

const (
	// workers is the number of pieces in progress. Most of them wait for the storage.
	workers = 8
	// listWorkers is the number of indexes that are read, or of files that are deleted, at a time.
	listWorkers = 16
	// saveEvery is the interval at which a backup or a restore records its progress.
	saveEvery = 4 * time.Second
)

func (r *Repo) depth(wanted int) int {
	if r.sim != nil {
		return 1
	}
	return wanted
}

func (r *Repo) newGroup(ctx context.Context) *copier.Group {
	return copier.NewGroup(ctx, r.depth(workers))
}

// pipeline is a group whose functions can have a second part, which runs in the order of their start.
type pipeline struct {
	ctx  context.Context // ends with the first failure
	fail context.CancelCauseFunc
	g    *copier.Group
	turn chan struct{} // closed when the last second part has run
}

func (r *Repo) newPipeline(ctx context.Context, depth int) *pipeline {
	p := &pipeline{turn: make(chan struct{})}
	p.ctx, p.fail = context.WithCancelCause(ctx)
	p.g = copier.NewGroup(p.ctx, r.depth(depth))
	close(p.turn)
	return p
}

func (p *pipeline) failed() bool { return p.ctx.Err() != nil }

func (p *pipeline) start(do func(context.Context) error) {
	p.g.Start(func(ctx context.Context) error {
		if err := do(ctx); err != nil {
			p.fail(err)
		}
		return nil
	})
}

func (p *pipeline) startInOrder(first func(context.Context) (second func() error, err error)) {
	turn, next := p.turn, make(chan struct{})
	p.turn = next
	p.start(func(ctx context.Context) error {
		second, err := first(ctx)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-turn:
			if err = second(); err == nil {
				close(next)
			}
		}
		return err
	})
}

// wait ends the pipeline and returns its first error.
func (p *pipeline) wait() error {
	defer p.fail(nil)
	_ = p.g.Wait() // see start
	return context.Cause(p.ctx)
}

// Limited returns a view of the repository whose operations together copy or read at most so many
// bytes of volume data per second. 0 adds no limit.
func (r *Repo) Limited(bytesPerSecond uint64) *Repo {
	return r.LimitedBy(copier.NewLimit(bytesPerSecond))
}

// LimitedBy is Limited with a limit that others may share. The limits of r apply too.
func (r *Repo) LimitedBy(limit *copier.Limit) *Repo {
	view := *r
	view.limits = append(slices.Clip(r.limits), limit)
	return &view
}

// throttle returns when n more bytes may be copied. It fails only if ctx ends.
func (r *Repo) throttle(ctx context.Context, n int64) error {
	for ; n > 0; n -= PieceBytes {
		for _, limit := range r.limits {
			if err := limit.Wait(ctx, min(n, PieceBytes)); err != nil {
				return err
			}
		}
	}
	return nil
}

// newTimer returns a function that reports whether an interval has passed. A clock that is set back
// counts as well.
func (r *Repo) newTimer(interval time.Duration) (due func() bool) {
	began := r.now()
	return func() bool { return r.now().Sub(began).Abs() >= interval }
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
