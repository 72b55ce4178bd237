// This file runs a bounded number of functions at a time.

package copier

import (
	"context"
	"sync"
)

// Group runs functions concurrently, until the first fails.
type Group struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	slots  chan struct{}
	wg     sync.WaitGroup
}

// NewGroup returns a Group that runs at most depth functions at a time. At depth 1 they run on the
// caller's goroutine, which keeps a simulation deterministic.
func NewGroup(ctx context.Context, depth int) *Group {
	g := &Group{slots: make(chan struct{}, depth)}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	return g
}

func (g *Group) failed() bool { return g.ctx.Err() != nil }

// Start runs do as soon as there is room, unless the group has failed by then.
func (g *Group) Start(do func(ctx context.Context) error) {
	run := func() {
		if g.failed() {
			return
		}
		if err := do(g.ctx); err != nil {
			g.cancel(err)
		}
	}
	if cap(g.slots) <= 1 {
		run()
		return
	}
	g.slots <- struct{}{}
	g.wg.Go(func() {
		defer func() { <-g.slots }()
		run()
	})
}

// Wait ends the group and returns its first error.
func (g *Group) Wait() error {
	g.wg.Wait()
	defer g.cancel(nil)
	return context.Cause(g.ctx)
}
