package api

import (
	"io"
	"sync"
	"testing"
	"time"
)

// A task reports its rate and remaining time and keeps its first estimate. A copy that was handed
// out does not change afterwards.
func TestTaskProgress(t *testing.T) {
	ts, task := newTasks(), &Task{}
	if err := ts.add(t.Context(), task); err != nil {
		t.Fatal(err)
	}
	p := task.progress("copying", 4000).(*Progress)
	p.advance(1000, 10*time.Second)
	early := ts.one(task)
	p.advance(3000, 50*time.Second)
	if got := early.Progress; got.DoneBytes != 1000 || got.Rate != 100 || got.LeftMs != 30_000 {
		t.Errorf("after a quarter: %+v", got)
	}
	if got := ts.one(task).Progress; got.TookMs != 50_000 || got.SaidMs != 40_000 || got.Rate != 80 {
		t.Errorf("in the end: %+v", got)
	}
}

func TestProgressEndsAtItsTotal(t *testing.T) {
	p := &Progress{DoneBytes: 1, TotalBytes: 10, mu: new(sync.Mutex)}
	if p.Finish(io.EOF); p.DoneBytes != 1 {
		t.Errorf("after a failure: %+v", p)
	}
	if p.Finish(nil); p.DoneBytes != 10 {
		t.Errorf("at the end: %+v", p)
	}
}
