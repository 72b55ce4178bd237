// This file starts tasks, waits for them, and lists, cancels and resumes them.

package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// TaskService starts, follows and cancels tasks: long operations that the cluster runs, and that
// survive the terminal, a host and the metadata leader.
type TaskService struct{ *Session }

// Tasks returns the session's TaskService.
func Tasks(s *Session) TaskService { return TaskService{s} }

// TaskOptions says how a session treats the tasks that its operations start. By default an
// operation waits for its task, and cancels it if the operation's context is cancelled.
type TaskOptions struct {
	Detach  bool           // do not wait: the operation returns a *Detached error
	Keep    bool           // a cancelled context only ends the wait
	Started func(*pb.Task) // called when a task has been started or joined; may be nil
}

// Detached is the error of an operation that has started its task and was told not to wait.
type Detached struct {
	Task *pb.Task
	Err  error // why the caller cannot rely on the task yet; usually nil
}

func (d *Detached) Error() string { return fmt.Sprintf("task %d runs in the cluster", d.Task.Id) }

// TaskSpec describes a task to start.
type TaskSpec struct {
	Kind      string // a key of TaskKinds
	Arguments any    // encoded as JSON; it should name volumes by id
	Summary   string // one line for listings, such as "flatten volume db"
	Scope     *pb.TaskScope
	// Join makes an unfinished task with the same kind, arguments and repository stand in for a new one,
	// so that repeating an interrupted command continues it. A task that a restore of the metadata has
	// paused does not: the command would wait until an administrator resumes it.
	Join bool
	// Check refuses input with which a new task could only fail. It is not called if a task is joined,
	// whose own work it might object to. It may be nil.
	Check func() error
}

// taskPoll is the interval at which an awaited task's progress is read.
const taskPoll = 500 * time.Millisecond

// Run starts a task, waits for it, and decodes its result into result, which may be nil. If no
// host is in service for it, or the caller is a task itself, the steps run in this process.
func (s TaskService) Run(ctx context.Context, spec TaskSpec, result any) error {
	if s.TaskRun != nil {
		return s.RunHere(ctx, spec, result, "a task cannot start another")
	}
	t, err := s.Start(ctx, spec)
	if status.Of(err) == status.Unsupported {
		return s.RunHere(ctx, spec, result, NoHostInService)
	}
	if err != nil {
		return err
	}
	return s.Follow(ctx, t, result)
}

// NoHostInService is the reason for running a task's steps in the command's own process.
const NoHostInService = "every host that could run the task is drained or in maintenance"

// Here returns a run for steps that must stay in this process, for example because they read a
// local file. If the session is not to wait, it fails with the reason why.
func (s TaskService) Here(why string) (*TaskRun, error) {
	if s.TaskOptions.Detach {
		return nil, status.Errorf(status.Invalid, "--detach is not possible, because %s: run the command without it", why)
	}
	return NewTaskRun(s.Session, &pb.Task{}), nil
}

// RunHere is like Run, but runs the steps in this process. why is as for Here.
func (s TaskService) RunHere(ctx context.Context, spec TaskSpec, result any, why string) error {
	r, err := s.Here(why)
	if err == nil {
		r.task, err = spec.row()
	}
	if err != nil {
		return err
	}
	out, err := r.runKind(ctx)
	if err != nil || result == nil {
		return err
	}
	data, err := json.Marshal(out)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, result)
}

func (spec TaskSpec) row() (*pb.Task, error) {
	args, err := json.Marshal(spec.Arguments)
	return &pb.Task{Kind: spec.Kind, Arguments: args, Summary: spec.Summary, Scope: spec.Scope}, err
}

// Start queues a task, or joins one. The error has the kind Unsupported if no host is in service
// for it.
func (s TaskService) Start(ctx context.Context, spec TaskSpec) (*pb.Task, error) {
	row, err := spec.row()
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return nil, err
	}
	if spec.Join {
		t, err := s.Unfinished(ctx, func(t *pb.Task) bool {
			return t.Kind == row.Kind && bytes.Equal(t.Arguments, row.Arguments) && t.Scope.GetRepository() == row.Scope.GetRepository() &&
				t.State != pb.TaskState_TASK_STATE_PAUSED
		})
		if t != nil {
			s.Say("task %d is already doing this: %s", t.Id, t.Summary)
		}
		if t != nil || err != nil {
			return t, err
		}
	}
	if spec.Check != nil {
		if err := spec.Check(); err != nil {
			return nil, RefusedInput{err}
		}
	}
	ctx, cancel := Uninterruptible(ctx) // a caller that is interrupted needs the id to cancel the task
	defer cancel()
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: row}}})
	return res.GetTask(), err
}

// RefusedInput marks an error of TaskSpec.Check.
type RefusedInput struct{ error }

func (r RefusedInput) Unwrap() error { return r.error }

// Follow treats a task that an operation has started as the session's TaskOptions say.
func (s TaskService) Follow(ctx context.Context, t *pb.Task, result any) error {
	if s.TaskOptions.Started != nil {
		s.TaskOptions.Started(t)
	}
	if s.TaskOptions.Detach {
		return &Detached{Task: t}
	}
	w := &taskWatch{s: s.Session, told: t.LogLines}
	defer w.endBar()
	ended, err := w.untilEnd(ctx, t.Id)
	if err != nil && errors.Is(ctx.Err(), context.Canceled) && !s.TaskOptions.Keep {
		ctx, cancel := Uninterruptible(ctx)
		defer cancel()
		cerr := s.Cancel(ctx, t.Id)
		if ended, _ = s.Get(ctx, t.Id); !TaskEnded(ended) && cerr != nil {
			return fmt.Errorf("the command was interrupted, but task %d continues; stop it with `cairn task cancel %[1]d`: %w", t.Id, cerr)
		}
		if !TaskEnded(ended) || ended.State == pb.TaskState_TASK_STATE_CANCELLED {
			return status.Errorf(status.Shutdown, "the command was interrupted, and task %d is cancelled", t.Id)
		}
		w.relay(ended) // it ended first
	} else if err != nil {
		return err
	}
	return ResultOf(ended, result)
}

// Wait relays a task's messages and progress until it ends, and returns its last state. The error
// is the task's own if it has failed. A cancelled ctx does not cancel the task.
func (s TaskService) Wait(ctx context.Context, id uint64) (*pb.Task, error) {
	if _, err := s.Get(ctx, id); err != nil {
		return nil, err
	}
	w := &taskWatch{s: s.Session}
	defer w.endBar()
	t, err := w.untilEnd(ctx, id)
	if err != nil {
		return nil, err
	}
	return t, ResultOf(t, nil)
}

// ResultOf decodes the result of a task that has ended, or returns its error.
func ResultOf(t *pb.Task, result any) error {
	switch {
	case t.State == pb.TaskState_TASK_STATE_CANCELLED && t.Reason != "":
		return status.Errorf(status.Shutdown, "task %d was cancelled: %s", t.Id, t.Reason)
	case t.State == pb.TaskState_TASK_STATE_CANCELLED:
		return status.Errorf(status.Shutdown, "task %d was cancelled", t.Id)
	case t.State != pb.TaskState_TASK_STATE_DONE:
		return status.New(cmp.Or(status.Kind(t.Status), status.Internal), t.Reason)
	case result == nil || len(t.Result) == 0:
		return nil
	}
	if err := json.Unmarshal(t.Result, result); err != nil {
		return fmt.Errorf("task %d succeeded, but its result cannot be read: %w", t.Id, err)
	}
	return nil
}

// WatchUntil shows a task's messages, without a progress bar, until it has ended or enough accepts it.
func (s TaskService) WatchUntil(ctx context.Context, id uint64, enough func(*pb.Task) bool) (*pb.Task, error) {
	w := &taskWatch{s: &Session{Meta: s.Meta, Say: s.Say}, enough: enough}
	return w.untilEnd(ctx, id)
}

// TaskEnded reports whether a task is done, has failed or was cancelled.
func TaskEnded(t *pb.Task) bool { return t != nil && state.TaskEnded(t) }

// taskWatch shows a task's row to the user of a session.
type taskWatch struct {
	s      *Session
	told   uint64              // lines of the log that were shown
	reason string              // the last reason that was shown
	enough func(*pb.Task) bool // ends the watch early; may be nil

	bar   Progress
	shown *pb.TaskProgress // by bar
}

// untilEnd polls a task until it has ended, or w.enough accepts it. It outlasts any outage of the metadata service.
func (w *taskWatch) untilEnd(ctx context.Context, id uint64) (*pb.Task, error) {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	changed := w.s.Meta.WatchTask(watching, id)
	for away := false; ; {
		t, err := Tasks(w.s).Get(ctx, id)
		switch k := status.Of(err); {
		case err == nil:
			away = false
			if w.relay(t); TaskEnded(t) || w.enough != nil && w.enough(t) {
				return t, nil
			}
		case ctx.Err() != nil:
		case k != status.Unavailable && k != status.Timeout:
			return nil, fmt.Errorf("cannot follow task %d: %w", id, err)
		case !away:
			away = true
			w.s.Say("still waiting for task %d: %s", id, status.Plain(err))
		}
		select {
		case <-changed:
		case <-time.After(taskPoll):
		case <-ctx.Done():
			return nil, status.Errorf(status.Of(ctx.Err()), "stopped waiting for task %d, which continues: follow it with `cairn task wait %[1]d`", id)
		}
	}
}

// relay shows what is new in a task's row.
func (w *taskWatch) relay(t *pb.Task) {
	w.showProgress(t)
	if t.LogLines > w.told {
		for _, line := range t.Log[len(t.Log)-int(min(t.LogLines-w.told, uint64(len(t.Log)))):] {
			w.s.Say("%s", line)
		}
		w.told = t.LogLines
	}
	if t.Reason != "" && t.Reason != w.reason && !TaskEnded(t) && t.State != pb.TaskState_TASK_STATE_RUNNING {
		w.reason = t.Reason
		w.s.Say("task %d is %s: %s", t.Id, taskState(t), t.Reason)
	}
}

func (w *taskWatch) showProgress(t *pb.Task) {
	p := t.GetProgress()
	if p.GetWhat() != w.shown.GetWhat() || p.GetTotalBytes() != w.shown.GetTotalBytes() {
		w.endBar()
	}
	if w.bar == nil {
		if w.s.Progress == nil || TaskEnded(t) || p.GetDoneBytes() >= p.GetTotalBytes() {
			return
		}
		w.bar, w.shown = w.s.Progress(p.What, int64(p.TotalBytes)), &pb.TaskProgress{What: p.What, TotalBytes: p.TotalBytes}
	}
	if p.DoneBytes > w.shown.DoneBytes { // a new attempt may fall back a little
		w.bar.Add(int64(p.DoneBytes - w.shown.DoneBytes))
		w.shown = p
	}
	if p.DoneBytes >= p.TotalBytes {
		w.endBar()
	}
}

// endBar ends the progress display without a summary, which is in the task's log.
func (w *taskWatch) endBar() {
	if w.bar != nil {
		w.bar.Finish(ErrNoSummary)
		w.bar = nil
	}
}

// Get returns one task.
func (s TaskService) Get(ctx context.Context, id uint64) (*pb.Task, error) {
	if id != 0 { // which would select all
		rep, err := s.Query(ctx, &pb.TaskQuery{Id: id})
		if err != nil {
			return nil, err
		}
		if len(rep.GetTasks()) == 1 {
			return rep.Tasks[0], nil
		}
	}
	return nil, state.NoTask(id)
}

// List returns the tasks that the caller may see, oldest first.
func (s TaskService) List(ctx context.Context) ([]*pb.Task, error) {
	rep, err := s.Query(ctx, &pb.TaskQuery{})
	return rep.GetTasks(), err
}

func (s TaskService) Query(ctx context.Context, q *pb.TaskQuery) (*pb.QueryReply, error) {
	return s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tasks{Tasks: q}})
}

// Unfinished returns the oldest task that has not ended and that match accepts, or nil.
func (s TaskService) Unfinished(ctx context.Context, match func(*pb.Task) bool) (*pb.Task, error) {
	rep, err := s.Query(ctx, &pb.TaskQuery{Active: true})
	if i := slices.IndexFunc(rep.GetTasks(), match); i >= 0 {
		return rep.Tasks[i], nil
	}
	return nil, err
}

// Cancel ends a task, and removes what it has created so far.
func (s TaskService) Cancel(ctx context.Context, id uint64) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: id}}})
}

// Resumed is the result of Resume.
type Resumed struct {
	_ struct{} `doc:"the result of resuming tasks"`

	WasPaused bool `json:"wasPaused" doc:"whether they were paused"`
}

// Resume lets the tasks and policies run again that a restore of the metadata has paused.
func (s TaskService) Resume(ctx context.Context) (Resumed, error) {
	rep, err := s.Query(ctx, &pb.TaskQuery{Active: true})
	if err != nil {
		return Resumed{}, err
	}
	return Resumed{WasPaused: rep.GetTasksPaused()}, s.Do(ctx, &pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
}
