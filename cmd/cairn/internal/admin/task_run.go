// This file is the side of a task that its steps see: arguments, the point to resume from, and
// reports to the metadata service.

package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// CommitInterval is how often a long step should commit its cursor. With the time that a flush
	// takes, the next attempt repeats at most 10 s of work.
	CommitInterval = 5 * time.Second

	reportInterval  = 2 * time.Second        // between reports of progress
	heartbeatGap    = 30 * time.Second       // least time between two heartbeats
	reportGap       = 100 * time.Millisecond // least time between reports that messages cause
	unsentLinesMax  = 50                     // messages waiting for a report; the oldest is dropped
	taskLabelSize   = 200                    // bytes of the label of a progress bar
	taskMessageSize = 1000                   // bytes of a message or reason
)

// TaskRun is one attempt of a task. Its Session acts with the task's rights, and its Say and
// Progress write to the task's row. It is safe for concurrent use.
//
// The same steps can run in a command's own process. Then there is no row: ID returns 0, and the
// Session is the command's.
type TaskRun struct {
	*Session
	task *pb.Task // as it was when the attempt began

	// sending is held while progress is on its way to the metadata, so that an older cursor cannot
	// overtake a newer one.
	sending sync.Mutex
	wake    chan struct{}     // there is something to report
	inPlace *pb.InPlaceResult // stored if the task is done; guarded by sending

	mu       sync.Mutex // guards the fields below
	local    any        // see Local
	progress *pb.TaskProgress
	unsent   []string
	beats    uint64    // heartbeats that progress.DoneBytes includes
	lastBeat time.Time // of the last one

	before, after uint64 // bytes of the parts around the current one; see InParts
}

func NewTaskRun(s *Session, t *pb.Task) *TaskRun {
	r := &TaskRun{Session: s, task: t, wake: make(chan struct{}, 1), progress: &pb.TaskProgress{}}
	proto.Merge(r.progress, t.GetProgress())
	return r
}

// ID returns the task's id, or 0 in a command's own process.
func (r *TaskRun) ID() uint64 { return r.task.Id }

// Attempt returns the number of this attempt, from 1, or 0 in a command's own process.
func (r *TaskRun) Attempt() uint32 { return r.task.Attempt }

// Task returns the task's row as it was when this attempt began. The caller must not change it.
func (r *TaskRun) Task() *pb.Task { return r.task }

// Local returns what the steps of an attempt share. It is a zero T at first. All calls for one attempt must name the same T.
func Local[T any](r *TaskRun) *T {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.local == nil {
		r.local = new(T)
	}
	return r.local.(*T)
}

// RecordInPlace sets the result of a restore in place, which is stored if the task is done.
func (r *TaskRun) RecordInPlace(result *pb.InPlaceResult) {
	r.sending.Lock()
	defer r.sending.Unlock()
	r.inPlace = result
}

// Owner returns the owner of what the task creates, or "" in a command's own process.
func (r *TaskRun) Owner() string {
	if r.task.Id == 0 {
		return ""
	}
	return state.TaskOwner(r.task.Id)
}

// Arguments decodes the task's arguments into v.
func (r *TaskRun) Arguments(v any) error { return r.decode("arguments", r.task.Arguments, v) }

// Step returns the step that was committed last, or "" if there is none.
func (r *TaskRun) Step() string { return r.position().Step }

// Cursor decodes the cursor that was committed last into v. Without one, v stays unchanged.
func (r *TaskRun) Cursor(v any) error { return r.decode("cursor", r.position().Cursor, v) }

func (r *TaskRun) decode(what string, data []byte, v any) error {
	if len(data) == 0 {
		return nil
	}
	if err := json.Unmarshal(data, v); err != nil {
		return status.Errorf(status.Unsupported, "this version of cairn cannot read the %s of task %d: %w", what, r.ID(), err)
	}
	return nil
}

func (r *TaskRun) position() *pb.TaskProgress {
	r.mu.Lock()
	defer r.mu.Unlock()
	return proto.CloneOf(r.progress)
}

// Commit records the step and cursor from which the next attempt resumes. The cursor is encoded as
// JSON of at most 4 KiB. All work before it must be durable. If the task was cancelled or given to
// another host, the error has the kind Fenced.
func (r *TaskRun) Commit(ctx context.Context, step string, cursor any) (err error) {
	r.sending.Lock()
	defer r.sending.Unlock()
	p := r.position()
	if p.Step, p.Cursor = step, nil; cursor != nil {
		if p.Cursor, err = json.Marshal(cursor); err != nil {
			return fmt.Errorf("cannot encode the cursor of step %s: %w", step, err)
		}
	}
	if r.ID() != 0 {
		if err := r.send(ctx, &pb.UpdateTask{State: pb.TaskState_TASK_STATE_RUNNING, Progress: p}); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.progress.Step, r.progress.Cursor = p.Step, p.Cursor
	return nil
}

// send submits a report with the unsent messages. r.sending must be held.
func (r *TaskRun) send(ctx context.Context, u *pb.UpdateTask) error {
	r.mu.Lock()
	u.Log, r.unsent = r.unsent, nil
	r.mu.Unlock()
	err := r.Do(ctx, &pb.Command{InPlace: r.inPlace, Op: &pb.Command_UpdateTask{UpdateTask: u}})
	if err != nil && status.Of(err) != status.Unknown {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.unsent = append(u.Log, r.unsent...)
		r.unsent = r.unsent[max(0, len(r.unsent)-unsentLinesMax):]
	}
	return err
}

// say is the Session.Say of a worker.
func (r *TaskRun) say(format string, args ...any) {
	r.mu.Lock()
	r.unsent = append(r.unsent, clip(fmt.Sprintf(format, args...)))
	r.unsent = r.unsent[max(0, len(r.unsent)-unsentLinesMax):]
	r.mu.Unlock()
	r.reportSoon()
}

func (r *TaskRun) reportSoon() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// clip makes text fit into a task's row.
func clip(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), taskMessageSize)], "?")
}

// taskProgress is the Progress of a worker.
type taskProgress struct {
	run   *TaskRun
	what  string
	total uint64
	began time.Time
}

// startProgress is the Session.Progress of a worker.
func (r *TaskRun) startProgress(what string, total int64) Progress {
	r.mu.Lock()
	defer r.mu.Unlock()
	own := uint64(max(0, total))
	r.progress.What = strings.ToValidUTF8(what[:min(len(what), taskLabelSize)], "?")
	r.progress.DoneBytes, r.progress.TotalBytes = r.before, r.before+own+r.after
	r.beats, r.lastBeat = 0, time.Time{}
	r.reportSoon()
	return taskProgress{run: r, what: what, total: own, began: time.Now()}
}

// Add implements Progress.
func (p taskProgress) Add(n int64) {
	p.run.mu.Lock()
	defer p.run.mu.Unlock()
	p.run.progress.DoneBytes += uint64(n)
}

// Heartbeat reports work that is not measured in bytes. The leader takes a task for stalled unless its
// bytes or its cursor change, so this adds a byte, which ViewTask hides and Finish takes back.
func (r *TaskRun) Heartbeat() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.lastBeat) >= heartbeatGap {
		r.progress.DoneBytes++
		r.beats, r.lastBeat = r.beats+1, time.Now()
	}
}

// Finish implements Progress. The summary goes into the log, where it keeps its place among the
// other messages however rarely a terminal looks.
func (p taskProgress) Finish(err error) {
	if err != nil {
		return
	}
	p.run.mu.Lock()
	done := max(p.run.progress.DoneBytes-p.run.beats-p.run.before, p.total) // holes are not counted on the way
	p.run.progress.DoneBytes, p.run.progress.TotalBytes, p.run.beats = p.run.before+done, p.run.before+done+p.run.after, 0
	p.run.mu.Unlock()
	p.run.say("%s: %s in %.1f s", p.what, ids.FormatSize(done), time.Since(p.began).Seconds())
}

// keepReporting reports progress and messages until stop ends. It calls fenced if the attempt is
// over. A report in flight is cancelled only by ctx, so that its outcome is known.
func (r *TaskRun) keepReporting(ctx, stop context.Context, fenced func(error)) {
	tick := time.NewTicker(reportInterval)
	defer tick.Stop()
	for linux.Sleep(stop, reportGap) == nil {
		select {
		case <-stop.Done():
			return
		case <-tick.C:
		case <-r.wake:
		}
		if err := r.report(ctx, &pb.UpdateTask{State: pb.TaskState_TASK_STATE_RUNNING}); status.Of(err) == status.Fenced {
			fenced(err)
			return
		}
	}
}

// report sends u with the current progress.
func (r *TaskRun) report(ctx context.Context, u *pb.UpdateTask) error {
	r.sending.Lock()
	defer r.sending.Unlock()
	u.Progress = r.position()
	return r.send(ctx, u)
}

// verdict overrides what the kind of an error means for a task.
type verdict struct {
	error
	wait bool
}

func (v verdict) Unwrap() error { return v.error }

// Postpone marks an error as having an outside cause, such as a full target or expired credentials.
// A task that returns it waits, shows the error as the reason, and is retried with back-off. Errors
// of the kinds Unavailable, Unknown, Timeout, Shutdown, Expired and Fenced need no mark. In a
// command's own process the mark has no effect.
func Postpone(err error) error {
	if err == nil {
		return nil
	}
	return verdict{err, true}
}

// GiveUp marks an error as final: it fails the task, whatever its kind.
func GiveUp(err error) error {
	if err == nil {
		return nil
	}
	return verdict{err, false}
}

// IsPostponed reports whether Postpone has marked an error.
func IsPostponed(err error) bool {
	var v verdict
	return errors.As(err, &v) && v.wait
}

// FailEarly makes an error final if the task has only just started: its command then fails as it
// would in its own process, instead of waiting for something that may never have worked.
func (r *TaskRun) FailEarly(err error) error {
	if r.Attempt() <= 1 && r.Step() == "" {
		return GiveUp(err)
	}
	return err
}

// ErrNoSummary ends a progress display without a summary line.
var ErrNoSummary = errors.New("no summary")

// A ScratchResult is the result of a task whose volumes and VMs are removed when it is done.
type ScratchResult interface{ DiscardsOwned() }

// outcome returns the last report of an attempt whose steps have returned result and err.
func outcome(result any, err error) *pb.UpdateTask {
	if err == nil {
		var data []byte
		if data, err = json.Marshal(result); err == nil {
			_, discard := result.(ScratchResult)
			return &pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE, Result: data, Discard: discard}
		}
	}
	var v verdict
	if !errors.As(err, &v) {
		switch status.Of(err) {
		case status.Unavailable, status.Unknown, status.Timeout, status.Shutdown, status.Expired, status.Fenced:
			v.wait = true
		}
	}
	u := &pb.UpdateTask{State: pb.TaskState_TASK_STATE_FAILED, Reason: clip(status.Plain(err)), Status: uint32(status.Of(err))}
	if v.wait {
		u.State = pb.TaskState_TASK_STATE_WAITING
	}
	return u
}

// RunAttempt runs one attempt of a task in the worker of a host, and reports how it ended. meta
// must act for that attempt. If ctx ends first, nothing is reported. The error is that of the steps or of the last report.
func RunAttempt(ctx context.Context, meta *metaclient.Client, host string, keys *vault.Vault, a *pb.TaskAttempt) error {
	s := &Session{Meta: meta, Who: fmt.Sprintf("task %d", a.Id), Vault: keys, WorkerHost: host}
	begin := &pb.UpdateTask{Begin: true, State: pb.TaskState_TASK_STATE_RUNNING}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_UpdateTask{UpdateTask: begin}})
	if err != nil {
		return err
	}
	ctx = behalf.With(ctx, creatorOf(res.Task))
	r := NewTaskRun(s, res.Task)
	s.Say, s.Progress, s.TaskRun = r.say, r.startProgress, r

	steps, stop := context.WithCancelCause(ctx)
	reported := make(chan struct{})
	go func() {
		defer close(reported)
		r.keepReporting(ctx, steps, stop)
	}()
	result, err := r.runKind(steps)
	over := context.Cause(steps)
	stop(nil)
	<-reported
	if over != nil {
		return over
	}
	rerr := r.report(ctx, outcome(result, err))
	if k := status.Of(rerr); k == status.TooBig || k == status.Invalid { // another attempt would be refused too
		rerr = r.report(ctx, outcome(nil, fmt.Errorf("cannot record the task's result: %w", rerr)))
	}
	return errors.Join(err, rerr)
}

// creatorOf returns the user who has started a task, or nobody for the cluster's own tasks.
func creatorOf(t *pb.Task) behalf.User {
	if t.Creator == "" && t.Policy == "" && t.Who != state.LeaderName {
		return behalf.Local(t.Who)
	}
	return behalf.User{Name: t.Creator}
}

func (r *TaskRun) runKind(ctx context.Context) (any, error) {
	f := TaskKinds[r.task.Kind]
	if f == nil {
		return nil, Postpone(status.Errorf(status.Unsupported, "this version of cairn has no tasks of kind %q: upgrade host %s", r.task.Kind, r.WorkerHost))
	}
	return f(ctx, r)
}
