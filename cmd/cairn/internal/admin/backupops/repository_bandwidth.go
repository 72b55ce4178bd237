// This file keeps a task within its share of its repository's bandwidth limit.

package backupops

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
)

// shareInterval is how often a task learns its share.
const shareInterval = 2 * time.Second

// withinShare runs the steps of a task, and meanwhile keeps its share up to date.
func withinShare(ctx context.Context, r *admin.TaskRun, steps admin.TaskFunc) (any, error) {
	if r.Task().Scope.GetRepository() == "" || r.Task().Kind == state.SweepKind {
		return steps(ctx, r)
	}
	polls, stop := context.WithCancel(ctx)
	var polling sync.WaitGroup
	defer polling.Wait()
	defer stop()
	polling.Go(func() {
		for linux.Sleep(polls, shareInterval) == nil {
			_ = learnShare(polls, r)               // the last share stays
			if attemptOf(r).bandwidth.Delaying() { // a small share is not a stall
				r.Heartbeat()
			}
		}
	})
	result, err := steps(ctx, r)
	if err == nil { // or many short tasks would exceed the limit with their last pieces
		err = attemptOf(r).bandwidth.Wait(ctx, 0)
	}
	return result, err
}

// learnShare gives the task an equal part of the limit.
func learnShare(ctx context.Context, r *admin.TaskRun) error {
	row, err := Repositories(r.Session).get(ctx, r.Task().Scope.GetRepository())
	if err == nil && r.Task().Kind != state.SweepKind {
		attemptOf(r).bandwidth.SetRate(row.BytesPerSecond / uint64(max(1, row.SharingTasks)))
	}
	return err
}
