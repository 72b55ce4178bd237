// This file keeps a task within its share of its repository's bandwidth limit.

package admin

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/linux"
)

// shareInterval is how often a task learns its share.
const shareInterval = 2 * time.Second

// withinShare runs the steps of a task, and meanwhile keeps r.bandwidth up to date.
func (r *TaskRun) withinShare(ctx context.Context, steps taskFunc) (any, error) {
	if r.task.Scope.GetRepository() == "" || r.task.Kind == state.SweepKind {
		return steps(ctx, r)
	}
	polls, stop := context.WithCancel(ctx)
	var polling sync.WaitGroup
	defer polling.Wait()
	defer stop()
	polling.Go(func() {
		for linux.Sleep(polls, shareInterval) == nil {
			_ = r.learnShare(polls)     // the last share stays
			if r.bandwidth.Delaying() { // a small share is not a stall
				r.heartbeat()
			}
		}
	})
	result, err := steps(ctx, r)
	if err == nil { // or many short tasks would exceed the limit with their last pieces
		err = r.bandwidth.Wait(ctx, 0)
	}
	return result, err
}

// learnShare gives the task an equal part of the limit.
func (r *TaskRun) learnShare(ctx context.Context) error {
	row, err := r.Repositories().get(ctx, r.task.Scope.GetRepository())
	if err == nil && r.task.Kind != state.SweepKind {
		r.bandwidth.SetRate(row.BytesPerSecond / uint64(max(1, row.SharingTasks)))
	}
	return err
}
