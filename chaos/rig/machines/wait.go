// This file polls for conditions.

package machines

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// Forever is the Timeout of a wait that only its context ends.
const Forever = time.Duration(math.MaxInt64)

// Wait says how to poll a condition. Zero fields get the defaults in parentheses.
type Wait struct {
	Every   time.Duration // the pause between attempts (50 ms)
	Growth  float64       // the share of the time waited so far that is added to the pause (none)
	Longest time.Duration // the limit of a growing pause (1 second)
	Timeout time.Duration // (2 minutes)
	While   *Process      // the wait fails when it exits (none)
	Logs    func() string // what a failure quotes (nothing)
}

type finalError struct{ error }

// Final marks the error of a condition as one that ends the wait. Final(nil) is nil.
func Final(err error) error {
	if err == nil {
		return nil
	}
	return finalError{err}
}

// Until calls condition until it returns nil or a Final error. If the timeout passes or ctx ends first,
// the error has what was awaited, the condition's last error, and the logs.
func (w Wait) Until(ctx context.Context, what string, condition func() error) error {
	gaveUp, last := w.poll(ctx, condition)
	if gaveUp == nil {
		return last
	}
	logs := ""
	if w.Logs != nil {
		logs = "\n" + w.Logs()
	}
	return fmt.Errorf("timed out waiting until %s (%w); last: %w%s", what, gaveUp, last, logs)
}

// Retry is like Until, but returns the last error as it is.
func (w Wait) Retry(ctx context.Context, attempt func() error) error {
	_, last := w.poll(ctx, attempt)
	return last
}

// poll returns why it gave up, if it did, and the condition's last result.
func (w Wait) poll(ctx context.Context, condition func() error) (gaveUp, last error) {
	every, timeout := cmp.Or(w.Every, 50*time.Millisecond), cmp.Or(w.Timeout, 2*time.Minute)
	for begun := time.Now(); ; {
		last = condition()
		if final, is := errors.AsType[finalError](last); is || last == nil {
			return nil, final.error
		}
		if w.While != nil && w.While.hasExited() {
			return fmt.Errorf("the process has exited: %v", w.While.cmd.ProcessState), last
		}
		waited := time.Since(begun)
		if waited >= timeout {
			return context.DeadlineExceeded, last
		}
		pause := max(every, min(every+time.Duration(w.Growth*float64(waited)), cmp.Or(w.Longest, time.Second)))
		if err := cmp.Or(ctx.Err(), linux.Sleep(ctx, min(pause, timeout-waited))); err != nil {
			return err, last
		}
	}
}

var errNotYet = errors.New("the condition is false")

// UntilTrue is Until for a condition that has no error to report.
func (w Wait) UntilTrue(ctx context.Context, what string, condition func() bool) error {
	return w.Until(ctx, what, func() error {
		if !condition() {
			return errNotYet
		}
		return nil
	})
}
