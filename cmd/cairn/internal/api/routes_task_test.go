package api

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// A released client polls the list for the ID that it was given, until the state is no longer
// "running".
func TestRequestsAndClusterTasksAreOneList(t *testing.T) {
	ts := newTasks()
	request := func(command string) *Task {
		r := &Task{Command: command}
		if err := ts.add(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		return r
	}
	rows := []*pb.Task{
		{Id: 1, State: pb.TaskState_TASK_STATE_WAITING, Reason: "full"},
		{Id: 2, State: pb.TaskState_TASK_STATE_CANCELLED},
		{Id: 3, State: pb.TaskState_TASK_STATE_DONE},
		{Id: 4, State: pb.TaskState_TASK_STATE_QUEUED},
	}
	for _, row := range rows {
		row.CreatedUnixNs = time.Now().Add(time.Duration(row.Id-9) * time.Hour).UnixNano()
	}
	request("has more to do").link(rows[2])
	late := request("answered before its task began")
	told := ts.one(late).ID
	late.link(rows[3])

	var got []string
	for _, task := range merged(ts.list(func(*Task) bool { return true }), rows) {
		got = append(got, fmt.Sprintf("%d %s %q: %s", task.ID, task.State, task.Error, task.Command))
	}
	want := []string{
		fmt.Sprintf(`%d running "": answered before its task began`, told),
		`4 running "": cairn task show 4`,
		`3 running "": has more to do`,
		`2 failed "the task was cancelled": cairn task show 2`,
		`1 running "": cairn task show 1`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}
