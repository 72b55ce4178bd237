package health

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestTaskFindings(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	ago := func(d time.Duration) int64 { return now.Add(-d).UnixNano() }
	w := &Cluster{TasksPaused: true, Tasks: []*pb.Task{
		{Id: 1, Summary: "old", State: pb.TaskState_TASK_STATE_FAILED, EndedUnixNs: ago(25 * time.Hour)},
		{Id: 2, Summary: "again", State: pb.TaskState_TASK_STATE_FAILED, EndedUnixNs: ago(time.Hour)},
		{Id: 3, Summary: "again", State: pb.TaskState_TASK_STATE_DONE},
		{Id: 4, Summary: "a", State: pb.TaskState_TASK_STATE_FAILED, Reason: "broken", EndedUnixNs: ago(time.Hour)},
		{Id: 5, Summary: "b", State: pb.TaskState_TASK_STATE_WAITING, Reason: "full", Waits: 1},
		{Id: 6, Summary: "c", State: pb.TaskState_TASK_STATE_RUNNING, Reason: "expired", Waits: 2},
		{Id: 7, Summary: "d", State: pb.TaskState_TASK_STATE_QUEUED, Reason: "busy", CreatedUnixNs: ago(time.Hour)},
		{Id: 8, Summary: "new", State: pb.TaskState_TASK_STATE_QUEUED, Reason: "busy", CreatedUnixNs: ago(time.Minute)},
		{Id: 9, State: pb.TaskState_TASK_STATE_PAUSED},
		{Id: 10, State: pb.TaskState_TASK_STATE_CANCELLED, Reason: "ann was removed", Waits: 1, Restarts: 3},
		{Id: 11, Summary: "e", State: pb.TaskState_TASK_STATE_RUNNING, Restarts: 3, RestartReason: "it stalled"},
		{Id: 12, State: pb.TaskState_TASK_STATE_RUNNING, Restarts: 2},
	}}
	var got []string
	for _, f := range taskHealth(w, now) {
		got = append(got, f.Severity+": "+f.What)
	}
	want := []string{
		"warning: 1 task and all policies are paused, because the metadata was restored from a backup",
		"warning: task 6 (c) is waiting: expired", "warning: task 5 (b) is waiting: full",
		"warning: task 11 (e) was restarted 3 times, last because it stalled",
		"notice: task 7 (d) is queued: busy", "info: task 4 (a) has failed: broken",
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
	fs := taskHealth(&Cluster{Tasks: slices.Repeat(w.Tasks[4:5], 1000)}, now)
	if len(fs) != tasksShown+1 || fs[tasksShown].What != "and 995 more waiting tasks" {
		t.Errorf("%v", fs)
	}
}

func TestWorkOfTasks(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	began := now.Add(-20 * time.Second).UnixNano()
	got := WorkOfTasks([]*pb.Task{
		{Summary: "running", State: pb.TaskState_TASK_STATE_RUNNING, StartedUnixNs: began, Progress: &pb.TaskProgress{DoneBytes: 2000, TotalBytes: 5000}},
		{Summary: "long", State: pb.TaskState_TASK_STATE_DONE, StartedUnixNs: began, EndedUnixNs: began + 15e9},
		{Summary: "short", State: pb.TaskState_TASK_STATE_DONE, StartedUnixNs: began, EndedUnixNs: began + 1e9},
		{Summary: "queued", State: pb.TaskState_TASK_STATE_QUEUED},
	}, now)
	want := []Work{{What: "running", State: "running", LeftBytes: 3000, Rate: 100, LeftMs: 30_000, TookMs: 20_000}, {What: "long", State: "done", TookMs: 15_000}}
	if !slices.Equal(got, want) {
		t.Errorf("%+v", got)
	}
}

func TestTroubleOfAPolicyIsReportedOnce(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	w := &Cluster{TasksPaused: true, Tasks: []*pb.Task{
		{Id: 1, Policy: "p", Summary: "last run", State: pb.TaskState_TASK_STATE_FAILED, Reason: "broken", EndedUnixNs: now.UnixNano()},
		{Id: 2, Policy: "p", Summary: "run", State: pb.TaskState_TASK_STATE_WAITING, Reason: "full"},
		{Id: 3, Policy: "p", Summary: "drill", State: pb.TaskState_TASK_STATE_WAITING, Reason: "full"},
		{Id: 4, Policy: "p", Summary: "no longer selected", State: pb.TaskState_TASK_STATE_WAITING, Reason: "full"},
	}}
	w.Protection = &Protection{Paused: true, Policies: []Policy{{Name: "p", Subjects: []Subject{
		{Kind: "volume", Name: "a", Selected: true, Task: 2, Waiting: "full", DrillTask: 3, LastRun: &Outcome{Task: 1, Failed: true, Reason: "broken"}},
		{Kind: "volume", Name: "b", Task: 4, Waiting: "full"},
	}}}}
	var got []string
	for _, f := range append(w.Protection.Findings(), taskHealth(w, now)...) {
		got = append(got, f.What)
	}
	want := []string{
		"all policies are paused, because the metadata was restored from a backup",
		"policy p: the last run failed for volume a: broken", "policy p: the run makes no progress for volume a: full",
		"task 4 (no longer selected) is waiting: full", "task 3 (drill) is waiting: full",
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}

func TestFailedSweepIsANotice(t *testing.T) {
	now := time.Now()
	w := &Cluster{Tasks: []*pb.Task{{Kind: "sweep", State: pb.TaskState_TASK_STATE_FAILED, EndedUnixNs: now.UnixNano()}}}
	if found := taskHealth(w, now); len(found) != 1 || found[0].Severity != Notice {
		t.Errorf("%+v", found)
	}
}

func TestStalledTaskHasWarningAndNoEstimate(t *testing.T) {
	task := &pb.Task{State: pb.TaskState_TASK_STATE_RUNNING, Reason: "no progress", StartedUnixNs: now.Add(-time.Minute).UnixNano(), Progress: &pb.TaskProgress{DoneBytes: 2000, TotalBytes: 5000}}
	if fs := taskHealth(&Cluster{Tasks: []*pb.Task{task}}, now); len(fs) != 1 || fs[0].Severity != Warning || TaskWork(task, now).LeftMs != 0 {
		t.Errorf("%v, %+v", fs, TaskWork(task, now))
	}
}
