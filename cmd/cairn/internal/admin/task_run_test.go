package admin_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

var testSpec = admin.TaskSpec{Kind: "test", Arguments: "argument", Summary: "a test", Join: true}

func startTask(m *admintest.TaskMeta) uint64 {
	t, err := admin.Tasks(m.Session(nil)).Start(m.T.Context(), testSpec)
	m.Must(err)
	return t.Id
}

// attemptTask assigns a task's next attempt, runs f as its steps, and returns the row afterwards.
func attemptTask(m *admintest.TaskMeta, id uint64, f admin.TaskFunc) *pb.Task {
	a := &pb.TaskAttempt{Id: id, Attempt: m.Row(id).Attempt}
	assign := &pb.AssignTasks{Assignments: []*pb.TaskAssignment{{Task: a, Host: "h"}}}
	m.Must(m.Session(nil).Do(m.T.Context(), &pb.Command{Op: &pb.Command_AssignTasks{AssignTasks: assign}}))
	a.Attempt++
	admin.TaskKinds["test"] = f
	m.T.Log(admin.RunAttempt(m.T.Context(), m.Session(a).Meta, "h", nil, a))
	return m.Row(id)
}

// Two repositories can have different backups with the same name.
func TestTaskOfAnotherRepositoryIsNotJoined(t *testing.T) {
	m, other := admintest.NewTaskMeta(t, state.FeatureTasks), testSpec
	startTask(m)
	other.Scope, other.Check = &pb.TaskScope{Repository: "other"}, func() error { return status.Errorf(status.Exists, "the name is taken") }
	if task, err := admin.Tasks(m.Session(nil)).Start(t.Context(), other); status.Of(err) != status.Exists {
		t.Errorf("got task %v, %v", task, err)
	}
}

func TestErrorsOfStepsDecideTheTasksState(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	full, down := status.Errorf(status.NoSpace, "full \xff"), status.Errorf(status.Unavailable, "down")
	for _, c := range []struct {
		result any
		err    error
		state  string
		kind   status.Kind
	}{
		{nil, nil, "done", status.OK},
		{nil, full, "failed", status.NoSpace},
		{nil, fmt.Errorf("wrapped: %w", admin.Postpone(full)), "waiting", status.OK},
		{nil, down, "waiting", status.OK},
		{nil, admin.GiveUp(down), "failed", status.Unavailable},
		{strings.Repeat("x", 100<<10), nil, "failed", status.TooBig},
	} {
		id := startTask(m)
		row := attemptTask(m, id, func(context.Context, *admin.TaskRun) (any, error) { return c.result, c.err })
		if admin.ViewTask(row).State != c.state || admin.TaskEnded(row) && status.Of(admin.ResultOf(row, nil)) != c.kind || (row.Reason == "") != (c.state == "done") {
			t.Errorf("%v: %v", c.err, row)
		}
		if !admin.TaskEnded(row) {
			m.Must(admin.Tasks(m.Session(nil)).Cancel(t.Context(), id))
		}
	}
}

// The caller sees the messages of all attempts once and in order, and then the result.
func TestTaskResumesFromItsCursorAndRelaysItsLog(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	s, said := m.Session(nil), []string{}
	s.Say = func(format string, args ...any) { said = append(said, fmt.Sprintf(format, args...)) }
	steps := func(ctx context.Context, run *admin.TaskRun) (any, error) {
		var arg string
		var at int
		if err := errors.Join(run.Arguments(&arg), run.Cursor(&at)); err != nil {
			return nil, err
		}
		run.Say("attempt %d, step %q at %d", run.Attempt(), run.Step(), at)
		if at == 2 {
			run.Progress("copying", 1<<20).Finish(nil)
			return arg, nil
		}
		return nil, errors.Join(run.Commit(ctx, "count", at+1), admin.Postpone(errors.New("later")))
	}
	s.TaskOptions.Started = func(row *pb.Task) {
		for range 3 {
			attemptTask(m, row.Id, steps)
		}
	}
	var result string
	m.Must(admin.Tasks(s).Run(t.Context(), testSpec, &result))
	want := []string{`attempt 1, step "" at 0`, `attempt 2, step "count" at 1`, `attempt 3, step "count" at 2`}
	if result != "argument" || len(said) != 4 || !slices.Equal(said[:3], want) || !strings.HasPrefix(said[3], "copying: 1 MiB in ") {
		t.Errorf("result %q, messages %q", result, said)
	}
}

func TestCancelledTaskStopsItsSteps(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	id := startTask(m)
	row := attemptTask(m, id, func(ctx context.Context, run *admin.TaskRun) (any, error) {
		m.Must(admin.Tasks(m.Session(nil)).Cancel(ctx, id))
		if err := run.Commit(ctx, "late", nil); status.Of(err) != status.Fenced || run.Step() != "" {
			t.Errorf("a commit after the cancellation: %v, step %q", err, run.Step())
		}
		run.Say("this report is refused")
		<-ctx.Done()
		return nil, nil
	})
	if admin.ViewTask(row).State != "cancelled" || len(row.Log) > 0 {
		t.Errorf("%v", row)
	}
}

func TestInterruptedOperationAndItsTask(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	interrupted := func(o admin.TaskOptions, meanwhile func(id uint64)) (id uint64, err error) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := m.Session(nil)
		s.TaskOptions = o
		s.TaskOptions.Started = func(row *pb.Task) { id = row.Id; meanwhile(id); cancel() }
		err = admin.Tasks(s).Run(ctx, testSpec, nil)
		return id, err
	}
	nothing := func(uint64) {}
	first, err := interrupted(admin.TaskOptions{Detach: true}, nothing)
	if d := (*admin.Detached)(nil); !errors.As(err, &d) || d.Task.Id != first || admin.TaskEnded(m.Row(first)) {
		t.Errorf("detached: %v, %v", err, m.Row(first))
	}
	if id, err := interrupted(admin.TaskOptions{Keep: true}, nothing); id != first || err == nil || admin.TaskEnded(m.Row(id)) {
		t.Errorf("joined and kept: %v, %v", err, m.Row(id))
	}
	if id, err := interrupted(admin.TaskOptions{}, nothing); id != first || err == nil || admin.ViewTask(m.Row(id)).State != "cancelled" {
		t.Errorf("joined and interrupted: %v, %v", err, m.Row(id))
	}
	finish := func(id uint64) {
		attemptTask(m, id, func(context.Context, *admin.TaskRun) (any, error) { return nil, nil })
	}
	if id, err := interrupted(admin.TaskOptions{}, finish); id == first || err != nil {
		t.Errorf("interrupted too late: %v, %v", err, m.Row(id))
	}
}

func TestRecentTasksKeepsUnfinishedOnes(t *testing.T) {
	done := pb.TaskState_TASK_STATE_DONE
	var ids []uint64
	for _, t := range admin.RecentTasks([]*pb.Task{{Id: 1}, {Id: 2, State: done, EndedUnixNs: 9}, {Id: 3, State: done, EndedUnixNs: 5}, {Id: 4}}, 1) {
		ids = append(ids, t.Id)
	}
	if !slices.Equal(ids, []uint64{1, 2, 4}) {
		t.Error(ids)
	}
}

func TestCommandDoesNotJoinAPausedTask(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	old := startTask(m)
	restored, restorer := state.NewMem(), &state.Restorer{MadeUnixNs: time.Now().UnixNano()}
	m.Mu.Lock()
	m.Kv.Scan(nil, nil, func(k, v []byte) bool {
		if k, v = restorer.Pair(k, v); k != nil {
			restored.Set(k, v)
		}
		return true
	})
	for _, mark := range restorer.Marks() {
		restored.Set(mark[0], mark[1])
	}
	state.Apply(restored, &pb.Command{TimeUnixNs: time.Now().UnixNano(), Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Restored: 1}}})
	m.Kv = restored
	m.Mu.Unlock()
	if again := m.Row(startTask(m)); admin.ViewTask(m.Row(old)).State != "paused" || admin.ViewTask(again).State != "queued" {
		t.Errorf("the command waits for %v, and the restored task is %v", again, m.Row(old))
	}
}

// The leader replaces a run that has waited five times in a row, and the status calls it stuck.
func TestWaitsCountOnlyWhileACopyGetsNoFurther(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	id := startTask(m)
	for i, c := range []struct {
		disks []int64
		waits uint32
	}{{[]int64{10}, 1}, {[]int64{20}, 1}, {[]int64{20}, 2}, {nil, 3}, {[]int64{20, 5}, 1}, {[]int64{20, 5}, 2}} {
		row := attemptTask(m, id, func(ctx context.Context, run *admin.TaskRun) (any, error) {
			m.Must(run.CommitFurthest(ctx))
			lost := admin.Postpone(errors.New("the link is down"))
			for _, n := range c.disks {
				bar := run.Progress("backing up", 20)
				bar.Add(n)
				bar.Finish(lost)
			}
			return nil, lost
		})
		if row.Waits != c.waits {
			t.Fatalf("attempt %d: %d waits, want %d", i+1, row.Waits, c.waits)
		}
	}
}
