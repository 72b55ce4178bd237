package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/proto/status"
)

// Bounds of what is remembered of tasks.
const (
	maxTasks = 500 // the oldest that are over go first
	maxLines = 100 // of one's log
	maxRuns  = 64  // at a time
)

// Task is something that was asked of this node to be done. It goes on when who asked is
// gone.
type Task struct {
	ID       uint64    `json:"id"`
	Who      string    `json:"who"`
	What     string    `json:"what"`    // in words
	Command  string    `json:"command"` // that does the same
	State    string    `json:"state"`   // running, done, failed
	Began    time.Time `json:"began"`
	TookMs   int64     `json:"tookMs"`
	Log      []string  `json:"log"`
	Error    string    `json:"error,omitempty"`
	Progress *Progress `json:"progress,omitempty"`

	tenant string
	out    any
	err    error
	end    chan struct{}
	mu     *sync.Mutex // of tasks
}

// Progress is how far a task is.
type Progress struct {
	What       string `json:"what"`
	DoneBytes  int64  `json:"doneBytes"`
	TotalBytes int64  `json:"totalBytes"`
	LeftMs     int64  `json:"leftMs"`         // by the pace so far; -1: not known yet
	Rate       int64  `json:"bytesPerSecond"` // since it began
	TookMs     int64  `json:"tookMs"`         // so far
	SaidMs     int64  `json:"estimatedMs"`    // what the first estimate was for the whole; 0: there was none

	began time.Time
	mu    *sync.Mutex
}

// Add implements admin.Progress.
func (p *Progress) Add(n int64) { p.advance(n, time.Since(p.began)) }

func (p *Progress) advance(n int64, passed time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.DoneBytes, p.TookMs = p.DoneBytes+n, passed.Milliseconds()
	p.Rate = p.DoneBytes * 1000 / max(p.TookMs, 1)
	if ms := history.EstimateMs(uint64(max(0, p.TotalBytes-p.DoneBytes)), uint64(p.TotalBytes), uint64(p.TookMs)); ms > 0 && p.DoneBytes < p.TotalBytes {
		p.LeftMs, p.SaidMs = ms, cmp.Or(p.SaidMs, p.TookMs+ms)
	}
}

// Finish implements admin.Progress.
func (p *Progress) Finish(error) {}

type tasks struct {
	wg      sync.WaitGroup
	mu      sync.Mutex // guards what follows, and what stands in the tasks
	next    uint64
	running int
	all     []*Task // the newest last
	news    chan struct{}
}

func newTasks() *tasks { return &tasks{news: make(chan struct{})} }

// add begins one.
func (ts *tasks) add(t *Task) error {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.running >= maxRuns {
		return status.Errorf(status.Unavailable, "%d tasks run on this node, as many as are allowed: ask again when one is over", maxRuns)
	}
	ts.next++
	ts.running++
	t.ID, t.State, t.Began, t.Log, t.end, t.mu = ts.next, "running", time.Now(), []string{}, make(chan struct{}), &ts.mu
	if ts.all = append(ts.all, t); len(ts.all) > maxTasks {
		i := slices.IndexFunc(ts.all, func(t *Task) bool { return t.State != "running" })
		ts.all = slices.Delete(ts.all, i, i+1)
	}
	ts.tell()
	return nil
}

// tell wakes those who watch.
func (ts *tasks) tell() {
	close(ts.news)
	ts.news = make(chan struct{})
}

func (ts *tasks) finish(t *Task, out any, err error) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.running--
	t.out, t.err, t.State, t.TookMs = out, err, "done", time.Since(t.Began).Milliseconds()
	if err != nil {
		t.State, t.Error = "failed", status.Plain(err)
	}
	close(t.end)
	ts.tell()
}

func (t *Task) say(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.Log) < maxLines {
		t.Log = append(t.Log, fmt.Sprintf(format, args...))
	}
}

func (t *Task) progress(what string, total int64) admin.Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Progress = &Progress{What: what, TotalBytes: total, LeftMs: -1, began: time.Now(), mu: t.mu}
	return t.Progress
}

// seenBy are the tasks that somebody may know of, the newest first: a tenant's people see
// their own, and who may see the cluster, all.
func (ts *tasks) seenBy(who *person) []Task {
	tenant, all := access.TenantOf(who.peer), who.seesAll()
	return ts.list(func(t *Task) bool { return all || tenant != "" && t.tenant == tenant })
}

// list has those that are wanted, the newest first.
func (ts *tasks) list(wanted func(*Task) bool) []Task {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	out := []Task{}
	for _, t := range slices.Backward(ts.all) {
		if wanted(t) {
			out = append(out, t.now())
		}
	}
	return out
}

// now is a copy that shares nothing with the task, which goes on; t.mu is held.
func (t *Task) now() Task {
	c := *t
	c.Log = slices.Clone(t.Log)
	if t.Progress != nil {
		p := *t.Progress
		c.Progress = &p
	}
	if c.State == "running" {
		c.TookMs = time.Since(t.Began).Milliseconds()
	}
	return c
}

// begin does something as a task, and answers when it is over, or with the task when it
// takes long.
func (s *Server) begin(w http.ResponseWriter, r *http.Request, who *person, o op, in any) {
	t := &Task{Who: access.Who(who.peer, "console"), What: o.does, Command: o.line(in), tenant: access.TenantOf(who.peer)}
	if r.URL.Query().Get("only") == "command" {
		reply(w, http.StatusOK, Line{t.Command})
		return
	}
	if err := s.tasks.add(t); err != nil {
		refuse(w, err)
		return
	}
	again, done, err := s.people.come(word(r, s.cookie())) // the task has its own hold of him
	if err != nil {
		s.tasks.finish(t, nil, err)
		refuse(w, err)
		return
	}
	s.tasks.wg.Go(func() {
		defer done()
		ctx, cancel := context.WithTimeout(s.ctx, taskWait)
		defer cancel()
		out, err := o.run(ctx, session(again, t.say, t.progress), in)
		s.tasks.finish(t, out, err)
	})
	late := time.NewTimer(answerWait)
	defer late.Stop()
	select {
	case <-t.end:
		if t.err != nil {
			refuse(w, t.err)
			return
		}
		w.Header().Set("Cairn-Task", fmt.Sprint(t.ID))
		reply(w, http.StatusOK, t.out)
	case <-late.C:
		w.Header().Set("Cairn-Task", fmt.Sprint(t.ID))
		reply(w, http.StatusAccepted, s.tasks.one(t))
	case <-r.Context().Done():
	}
}

// Line is the command that does what a request would do.
type Line struct {
	Command string `json:"command"`
}

func (ts *tasks) one(t *Task) Task {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return t.now()
}

func (s *Server) listTasks(w http.ResponseWriter, r *http.Request) {
	who, done := s.caller(w, r)
	if who == nil {
		return
	}
	defer done()
	reply(w, http.StatusOK, s.tasks.seenBy(who))
}
