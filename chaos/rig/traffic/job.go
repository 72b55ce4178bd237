// Package traffic runs the clients of tests and benchmarks beside their faults. It leaves the verified
// load to chaos/check, and has a simpler client for results that depend on the exact requests or their order.
package traffic

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cairnstore/cairn/chaos/check"
)

// A Job is a load that runs in the background. The methods of a nil Job do nothing.
type Job struct {
	cancel context.CancelFunc
	ended  chan struct{} // closed after err is set
	err    error
}

// Start calls run in the background, with a context that Cancel and Stop end.
func Start(ctx context.Context, run func(context.Context) error) *Job {
	j := &Job{ended: make(chan struct{})}
	ctx, j.cancel = context.WithCancel(ctx)
	go func() {
		defer close(j.ended)
		j.err = run(ctx)
	}()
	return j
}

// Cancel tells the load to end, and does not wait for its requests in flight.
func (j *Job) Cancel() {
	if j != nil {
		j.cancel()
	}
}

// Stop ends the load, waits for it, and returns its result. It may be called again.
func (j *Job) Stop() error {
	if j == nil {
		return nil
	}
	j.cancel()
	<-j.ended
	return j.err
}

// Alive returns an error if the load has ended.
func (j *Job) Alive() error {
	if j == nil {
		return nil
	}
	select {
	case <-j.ended:
		return fmt.Errorf("the load has ended: %w", cmp.Or(j.err, errNoFailure))
	default:
		return nil
	}
}

var errNoFailure = errors.New("no request has failed")

// Beside runs background until run has returned, and returns the errors of both.
func Beside(ctx context.Context, background func(context.Context) error, run func() error) error {
	j := Start(ctx, background)
	return errors.Join(run(), j.Stop())
}

// Verified is a verified load that runs in the background.
type Verified struct {
	*check.Load
	*Job
}

// StartVerified runs l in the background.
func StartVerified(ctx context.Context, l *check.Load) Verified {
	return Verified{l, Start(ctx, l.Run)}
}

// Completed returns how many operations of l have succeeded.
func Completed(l *check.Load) (n int) {
	for _, k := range l.Stats().Kinds {
		n += k.Count
	}
	return n
}
