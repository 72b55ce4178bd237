// This file polls for conditions.

package machines

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// Wait says how to poll a condition. Zero fields get the defaults in parentheses.
type Wait struct {
	Every   time.Duration // the pause between attempts (50 ms)
	Timeout time.Duration // (2 minutes)
	Logs    func() string // what a failure quotes (nothing)
}

// Until calls condition until it returns nil. If the timeout passes or ctx ends first, the error
// has what was awaited, the condition's last error, and the logs.
func (w Wait) Until(ctx context.Context, what string, condition func() error) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(w.Timeout, 2*time.Minute))
	defer cancel()
	for {
		last := condition()
		if last == nil {
			return nil
		}
		if err := linux.Sleep(ctx, cmp.Or(w.Every, 50*time.Millisecond)); err != nil {
			logs := ""
			if w.Logs != nil {
				logs = "\n" + w.Logs()
			}
			return fmt.Errorf("timed out waiting until %s (%w): %w%s", what, err, last, logs)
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
