package storm

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// clients runs the blocks load. It is stopped during a full power cut.
type clients struct {
	load *check.Load

	mu  sync.Mutex
	job *traffic.Job // guarded by mu; nil: the load is stopped

	fail atomic.Pointer[context.CancelCauseFunc] // called with the first failure

	power sync.Mutex // one power cut at a time
	cuts  int        // guarded by power

	lossesBegun, lossesEnded atomic.Int64 // power cuts of the only replica, during which a flush may report lost writes
}

// start runs the load until halt is called.
func (c *clients) start(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.job = traffic.Start(ctx, func(ctx context.Context) error {
		err := c.load.Run(ctx)
		if err != nil {
			err = clientError{err}
			(*c.fail.Load())(err)
		}
		return err
	})
}

// clientError is a failure that a client saw: an error response, wrong data or a timeout.
type clientError struct{ error }

func (e clientError) Unwrap() error { return e.error }

// halt stops the load and waits for requests in flight.
func (c *clients) halt() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.job.Stop()
	c.job = nil
	return err
}

// idle pauses the load until undo is called. A full power cut waits for that.
func (c *clients) idle(ctx context.Context) (undo func() error, err error) {
	c.power.Lock()
	return func() error {
		defer c.power.Unlock()
		c.start(context.WithoutCancel(ctx))
		return nil
	}, c.halt()
}

// hush stops the load from starting new operations, without waiting.
func (c *clients) hush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.job.Cancel()
}

// resume checks every block after a power cut and restarts the load. All flushed data must be
// present, and no block may hold data that was never written. The values read become the start of a
// new history.
func (c *clients) resume(ctx context.Context) error {
	// Later reads may miss unflushed writes, so this history ends here.
	if err := linearizable(ctx, c.load.History()); err != nil {
		return err
	}
	before := c.load.History().Ops()
	held, err := c.load.ReadAll(ctx)
	if err != nil {
		return clientError{fmt.Errorf("after a power cut: %w", err)}
	}
	if err := check.Durable(before, held); err != nil {
		return err
	}
	c.load.AfterPowerLoss(held)
	c.cuts++
	c.start(ctx)
	return nil
}

// calm waits until n more operations have completed.
func (c *clients) calm(ctx context.Context, n int) error {
	want := traffic.Completed(c.load) + n
	wait := machines.Wait{Every: 25 * time.Millisecond, Timeout: machines.Forever}
	return wait.UntilTrue(ctx, "the clients make progress", func() bool { return traffic.Completed(c.load) >= want })
}
