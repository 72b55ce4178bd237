// This file runs changing operations as tasks of this node, and keeps their logs and progress. An
// operation may in turn start a task of the cluster (routes_task.go).

package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits on tasks.
const (
	maxTasks = 500 // tasks kept; the caller with the most loses its oldest finished one
	maxLines = 100 // log lines per task
)

// taskLimit bounds the running tasks. Twice its total is less than maxTasks.
var taskLimit = share.Limit{What: "changing requests in progress", Total: 128, Each: 16}

// firstRequestID is where this node's own task IDs begin, far above those of the cluster's tasks,
// and below 2^53, up to which JavaScript's numbers are exact.
const firstRequestID = 1 << 52

// Task is an operation that this node or the cluster is running or has run. It continues if its
// caller disconnects.
type Task struct {
	_ struct{} `doc:"an operation that a node or the cluster is running or has run"`

	ID       uint64    `json:"id" doc:"ID, which is never reused"`
	Who      string    `json:"who" doc:"the user or machine that asked for it"`
	What     string    `json:"what" doc:"what it does"`
	Command  string    `json:"command" doc:"the equivalent command line"`
	State    string    `json:"state" enum:"running,done,failed" doc:"its state"`
	Began    time.Time `json:"began" doc:"when it began, in RFC 3339"`
	TookMs   int64     `json:"tookMs" doc:"duration, or the time so far if it has not ended"`
	Log      []string  `json:"log" doc:"the messages so far"`
	Error    string    `json:"error,omitempty" doc:"why it failed"`
	Progress *Progress `json:"progress,omitempty" doc:"its progress"`
	// Cluster is the task as `cairn task show` prints it, with its exact state. It is nil for a
	// request that only this node runs.
	Cluster *admin.TaskView `json:"cluster,omitempty" doc:"the task of the cluster; absent for a request that only one node runs"`

	// Result is the response that the request would have had. Only the credential that made it gets it.
	Result any `json:"result,omitempty" doc:"the response that its request would have had; only from /tasks/{id} on the same node, with the same credential"`

	by      keyring.Key // the request's credential
	told    bool        // the caller knows the ID
	tenant  string      // see tenantID
	owner   share.Owner
	release func() // returns the task to its owner's share
	out     any
	err     error
	end     chan struct{}
	mu      *sync.Mutex // the mutex of the task list
}

// Progress is the progress of a task.
type Progress struct {
	_ struct{} `doc:"the progress of a task that copies data"`

	What       string `json:"what" doc:"the present step"`
	DoneBytes  int64  `json:"doneBytes" doc:"bytes done"`
	TotalBytes int64  `json:"totalBytes" doc:"bytes in all"`
	LeftMs     int64  `json:"leftMs" doc:"estimated time until it is complete; -1 if that is unknown"`
	Rate       int64  `json:"bytesPerSecond" doc:"average rate so far"`
	TookMs     int64  `json:"tookMs" doc:"duration, or the time so far if it has not ended"`
	SaidMs     int64  `json:"estimatedMs" doc:"first estimate of the total duration; 0 if there was none"`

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
func (p *Progress) Finish(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.DoneBytes = max(p.DoneBytes, p.TotalBytes) // holes are not counted on the way
	}
}

type tasks struct {
	wg      sync.WaitGroup
	mu      sync.Mutex // guards the fields below and the contents of all tasks
	next    uint64
	running share.Pool
	all     []*Task // oldest first
	news    chan struct{}
}

func newTasks() *tasks { return &tasks{next: firstRequestID, news: make(chan struct{})} }

// add registers a task as running, once its owner's share allows it.
func (ts *tasks) add(ctx context.Context, t *Task) (err error) {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	if t.release, err = ts.running.Wait(ctx, t.owner, taskLimit); err != nil {
		return err
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.next++
	t.ID, t.State, t.Began, t.Log, t.end, t.mu = ts.next, "running", time.Now(), []string{}, make(chan struct{}), &ts.mu
	if ts.all = append(ts.all, t); len(ts.all) > maxTasks {
		over := slices.DeleteFunc(slices.Clone(ts.all), func(t *Task) bool { return t.State == "running" })
		i := slices.Index(ts.all, over[share.Victim(over, func(t *Task) share.Owner { return t.owner })])
		ts.all = slices.Delete(ts.all, i, i+1)
	}
	ts.notify()
	return nil
}

// notify wakes the watchers. ts.mu must be held.
func (ts *tasks) notify() {
	close(ts.news)
	ts.news = make(chan struct{})
}

func (ts *tasks) finish(t *Task, out any, err error) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t.release()
	if out == any(none{}) {
		out = Done{Messages: slices.Clone(t.Log)}
	}
	t.out, t.err, t.State, t.TookMs = withoutNulls(out), err, "done", time.Since(t.Began).Milliseconds()
	if err != nil {
		t.State, t.Error = "failed", status.Plain(err)
	}
	close(t.end)
	ts.notify()
}

func (t *Task) say(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.Log) < maxLines {
		t.Log = append(t.Log, fmt.Sprintf(format, args...))
	}
}

// link makes t stand for the first task of the cluster that it starts or joins, unless its caller
// already knows it by its own ID.
func (t *Task) link(row *pb.Task) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.told && t.ID > firstRequestID {
		t.ID = row.Id
	}
}

func (t *Task) progress(what string, total int64) admin.Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Progress = &Progress{What: what, TotalBytes: total, LeftMs: -1, began: time.Now(), mu: t.mu}
	return t.Progress
}

// visibleTo returns the tasks that a caller may see, newest first. Tenant users see their tenant's
// tasks, and callers with cluster-wide access see all.
func (ts *tasks) visibleTo(ctx context.Context, who *caller) []Task {
	tenant, _ := who.tenantID(ctx) // without an answer, its users see none
	all := who.seesAll()
	return ts.list(func(t *Task) bool { return all || tenant != "" && t.tenant == tenant })
}

// tenantID identifies the caller's tenant, so that a later tenant of the same name does not see its
// tasks. It is "" for other callers.
func (who *caller) tenantID(ctx context.Context) (string, error) {
	tenant := access.TenantOf(who.peer)
	if tenant == "" {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	rep, err := who.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err != nil {
		return "", err
	}
	if len(rep.Tenants) != 1 {
		return "", status.Errorf(status.Permission, "tenant %s has been removed: ask an administrator for access", tenant)
	}
	return fmt.Sprintf("%s/%d", tenant, rep.Tenants[0].Id), nil
}

// list returns the tasks that wanted accepts, newest first.
func (ts *tasks) list(wanted func(*Task) bool) []Task {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	out := []Task{}
	for _, t := range slices.Backward(ts.all) {
		if wanted(t) {
			out = append(out, t.snapshot())
		}
	}
	return out
}

// snapshot returns a deep copy of a task that may still be running. t.mu must be held.
func (t *Task) snapshot() Task {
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

// runTask starts an operation as a task. It responds with the result, or with the running task
// after answerWait.
func (s *Server) runTask(w http.ResponseWriter, r *http.Request, who *caller, o op, in any) {
	t := &Task{Who: access.Who(who.peer, "console"), What: o.summary, Command: o.commandLine(in), owner: who.owner(), by: who.peer.Key}
	if r.URL.Query().Get("only") == "command" {
		writeJSON(w, http.StatusOK, Line{t.Command})
		return
	}
	if isDryRun(in) {
		t.What += audit.DryRun
		markDryRun(r)
	}
	var err error
	if t.tenant, err = who.tenantID(r.Context()); err == nil {
		visitOf(r).yield() // tasks have their own limit, and slow ones must not block the owner's other requests
		err = s.tasks.add(r.Context(), t)
	}
	if err != nil {
		writeError(w, err)
		return
	}
	parent, late := s.ctx, time.After(answerWait)
	if _, is := in.(upload); is { // it reads from the request
		parent, late = r.Context(), nil
		defer func() { <-t.end }()
	}
	done := s.callers.retain(who) // the task may outlive the request
	s.tasks.wg.Go(func() {
		defer done()
		ctx, cancel := context.WithTimeout(audit.KeepClient(parent, r.Context()), taskWait)
		defer cancel()
		sess := session(who, t.say, t.progress)
		sess.TaskOptions = admin.TaskOptions{Keep: true, Started: t.link} // the cluster's tasks outlive this node
		out, err := o.run(ctx, sess, in)
		s.tasks.finish(t, out, err)
	})
	select {
	case <-t.end:
		maps.Copy(w.Header(), o.header)
		if t.err != nil {
			writeError(w, t.err)
			return
		}
		w.Header().Set("Cairn-Task", fmt.Sprint(t.ID))
		writeJSON(w, http.StatusOK, t.out)
	case <-late:
		running := s.tasks.one(t)
		w.Header().Set("Cairn-Task", fmt.Sprint(running.ID))
		writeJSON(w, http.StatusAccepted, running)
	case <-r.Context().Done():
	}
}

// Done is the response of an operation that has no other result.
type Done struct {
	_ struct{} `doc:"the result of an operation that returns no object"`

	Messages []string `json:"messages" doc:"what the equivalent command would have printed, including warnings and the report of a dry run"`
}

// isDryRun reports whether an input asks for a report instead of the change.
func isDryRun(in any) bool {
	for o := range request.Options(in) {
		if o.Flag == "dry-run" {
			return o.Given()
		}
	}
	return false
}

// Line is the response to a dry run: the equivalent command line.
type Line struct {
	Command string `json:"command"`
}

// one returns a copy of a task for its caller. From then on the task keeps its ID.
func (ts *tasks) one(t *Task) Task {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t.told = true
	return t.snapshot()
}
