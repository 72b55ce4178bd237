package storm

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/proto/linux"
)

// clients are those who read and write blocks. They stop while all power is off.
type clients struct {
	load *check.Load

	mu   sync.Mutex // guards the fields below
	stop context.CancelFunc
	ran  chan error

	fail atomic.Pointer[context.CancelCauseFunc] // called with the first failure

	power sync.Mutex // one power cut at a time
	cuts  int        // guarded by power
}

// start has them work until halt.
func (c *clients) start(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, c.stop = context.WithCancel(ctx)
	ran := make(chan error, 1)
	c.ran = ran
	go func() {
		err := c.load.Run(ctx)
		if err != nil {
			(*c.fail.Load())(clientError{err})
		}
		ran <- err
	}()
}

// clientError is a client's: an error answer, wrong content, or no answer for too long.
type clientError struct{ error }

func (e clientError) Unwrap() error { return e.error }

// halt ends their work, and waits for answers under way.
func (c *clients) halt() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ran == nil {
		return nil
	}
	c.stop()
	err := <-c.ran
	c.ran = nil
	if err != nil {
		return clientError{err}
	}
	return nil
}

// answered is how many operations have had an answer.
func (c *clients) answered() (n int) {
	for _, k := range c.load.Stats().Kinds {
		n += k.Count
	}
	return n
}

// idle has them rest until undo is called. A power cut of all waits for that.
func (c *clients) idle(ctx context.Context) (undo func() error, err error) {
	c.power.Lock()
	return func() error {
		defer c.power.Unlock()
		c.start(context.WithoutCancel(ctx))
		return nil
	}, c.halt()
}

// hush lets them begin nothing more.
func (c *clients) hush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stop()
}

// resume looks at every block after a power cut, and has them work again. What was flushed
// must be there, and nothing that nobody has written; from then on, that is the truth.
func (c *clients) resume(ctx context.Context) error {
	// What is read from now on may lack what was not flushed: the order ends here.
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

// calm waits until so many more operations were answered.
func (c *clients) calm(ctx context.Context, n int) error {
	for most := c.answered() + n; c.answered() < most; {
		if err := linux.Sleep(ctx, 25*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}
