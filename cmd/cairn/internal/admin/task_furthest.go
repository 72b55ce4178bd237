// This file records the progress of steps that resume without a cursor.

package admin

import (
	"context"
	"sync"
	"time"
)

// furthest commits, as a task's cursor, the most bytes that any of its attempts has reached. The
// metadata service takes only a new cursor as lasting progress. Without one, it would add up the
// interruptions of a long copy, and give up on a task that is advancing.
type furthest struct {
	run   *TaskRun
	ctx   context.Context
	start func(what string, total int64) Progress

	mu              sync.Mutex // guards the fields below
	done, committed int64      // by all bars of this attempt, and by the best attempt
	at              time.Time  // of the last commit
}

// CommitFurthest makes the progress bars of this attempt commit the cursor. They must also count the
// bytes that earlier attempts have copied.
func (r *TaskRun) CommitFurthest(ctx context.Context) error {
	f := &furthest{run: r, ctx: ctx, start: r.Progress, at: time.Now()}
	r.Progress = func(what string, total int64) Progress { return furthestBar{f.start(what, total), f} }
	return r.Cursor(&f.committed)
}

func (f *furthest) add(n int64, interval time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.done += n; f.done <= f.committed || time.Since(f.at) < interval {
		return
	}
	if f.run.Commit(f.ctx, f.run.Step(), f.done) == nil { // the next report finds out if the attempt has ended
		f.committed = f.done
	}
	f.at = time.Now()
}

type furthestBar struct {
	Progress
	of *furthest
}

// Add implements Progress.
func (b furthestBar) Add(n int64) {
	b.Progress.Add(n)
	b.of.add(n, CommitInterval)
}

// Finish implements Progress. It commits after an error too, so that the next attempt gets no credit
// for failing at the same point.
func (b furthestBar) Finish(err error) {
	b.Progress.Finish(err)
	b.of.add(0, 0)
}
