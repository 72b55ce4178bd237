// This file defines the operations on the cluster's tasks, and lists those tasks together with the
// requests that this node runs itself.

package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type taskID struct {
	ID uint64 `json:"-" path:"id" doc:"task ID"`
}

var taskOps = []op{
	mutate(http.MethodPost, "/tasks/{id}/cancel", "cancelTask", "Cancel a task, and remove what it has created", []rpc{commandRPC(&pb.Command_CancelTask{CancelTask: &pb.CancelTask{}})},
		func(in taskID) []string { return []string{"task", "cancel", fmt.Sprint(in.ID)} },
		func(ctx context.Context, s *admin.Session, in taskID) (*admin.TaskView, error) {
			if in.ID > firstRequestID {
				return nil, status.Errorf(status.Invalid, "task %d is a request that a node runs itself, and cannot be cancelled", in.ID)
			}
			if err := admin.Tasks(s).Cancel(ctx, in.ID); err != nil {
				return nil, err
			}
			t, err := admin.Tasks(s).Get(ctx, in.ID)
			if err != nil {
				return nil, err
			}
			v := admin.ViewTask(t)
			return &v, nil
		}),
	mutate(http.MethodPost, "/tasks/resume", "resumeTasks", "Resume tasks and policies after a metadata restore", []rpc{commandRPC(&pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}})},
		fixedCommand[none]("task", "resume"),
		func(ctx context.Context, s *admin.Session, _ none) (admin.Resumed, error) {
			return admin.Tasks(s).Resume(ctx)
		}),
	mutate(http.MethodPost, "/volumes/{name}/flatten", "flattenVolume", "Make a clone independent of its parent snapshot", []rpc{hostRPC("FlattenVolume")},
		withFlags[volumeops.FlattenVolume]("volume flatten {Name}"), do(volumeops.Volumes, volumeops.VolumeService.Flatten)),
	mutate(http.MethodPost, "/volumes/{name}/rekey", "rekeyVolume", "Rotate a volume's encryption key, or encrypt it", []rpc{hostRPC("RotateVolumeKey")},
		withFlags[volumeops.RekeyVolume]("volume rekey {Name}"), do(volumeops.Volumes, volumeops.VolumeService.Rekey)),
}

// tasksWait is how long a list waits for the cluster's tasks. Without a quorum it then shows only
// this node's requests.
const tasksWait = 5 * time.Second

func (s *Server) listTasks(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), tasksWait)
	defer cancel()
	requests := s.tasks.visibleTo(ctx, who)
	rows, _ := admin.Tasks(session(who, nil, nil)).List(ctx)
	writeJSON(w, http.StatusOK, merged(requests, recentOfEach(rows, maxTasks)))
}

func (s *Server) showTask(w http.ResponseWriter, r *http.Request) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	id, err := strconv.ParseUint(r.PathValue("id"), 10, 64)
	if err != nil {
		writeError(w, status.Errorf(status.Invalid, "%q is not a valid task ID", r.PathValue("id")))
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), readWait)
	defer cancel()
	requests := slices.DeleteFunc(s.tasks.visibleTo(ctx, who), func(t Task) bool { return t.ID != id })
	var rows []*pb.Task
	if id <= firstRequestID {
		t, err := admin.Tasks(session(who, nil, nil)).Get(ctx, id)
		if err != nil {
			writeError(w, err)
			return
		}
		rows = append(rows, t)
	}
	if all := merged(requests, rows); len(all) > 0 {
		if len(requests) > 0 && requests[0].err == nil && requests[0].by == who.peer.Key {
			all[0].Result = requests[0].out
		}
		writeJSON(w, http.StatusOK, all[0])
	} else {
		writeError(w, state.NoTask(id))
	}
}

// recentOfEach returns the unfinished tasks, and for each tenant and user the n that ended last, by id.
func recentOfEach(rows []*pb.Task, n int) (recent []*pb.Task) {
	byCaller := map[string][]*pb.Task{}
	for _, t := range rows {
		byCaller[state.TaskCaller(t)] = append(byCaller[state.TaskCaller(t)], t)
	}
	for _, theirs := range byCaller {
		recent = append(recent, admin.RecentTasks(theirs, n)...)
	}
	slices.SortFunc(recent, func(a, b *pb.Task) int { return cmp.Compare(a.Id, b.Id) })
	return recent
}

// merged returns one list, newest first, of this node's requests and the cluster's tasks. A request
// that has started a task appears as that task.
func merged(requests []Task, rows []*pb.Task) []Task {
	all, at := []Task{}, map[uint64]int{}
	for _, row := range slices.Backward(rows) {
		at[row.Id] = len(all)
		all = append(all, clusterTask(row))
	}
	for _, r := range requests {
		i, listed := at[r.ID]
		if !listed {
			at[r.ID] = len(all)
			all = append(all, r)
			continue
		}
		t := &all[i]
		if t.Command = r.Command; t.State == "done" { // the request may have more to do
			t.State, t.Error = r.State, r.Error
		}
	}
	slices.SortStableFunc(all, func(a, b Task) int { return b.Began.Compare(a.Began) })
	return all
}

// clusterTask converts a task of the cluster. Its state is one of the three that clients know.
func clusterTask(row *pb.Task) Task {
	v := admin.ViewTask(row)
	t := Task{ID: v.ID, Who: v.Who, What: v.What, Command: fmt.Sprintf("cairn task show %d", v.ID), State: "running", Began: v.Began, TookMs: v.TookMs, Log: v.Log, Cluster: &v}
	if v.Policy != "" {
		t.Who = "policy " + v.Policy
	}
	switch row.State {
	case pb.TaskState_TASK_STATE_DONE:
		t.State = "done"
	case pb.TaskState_TASK_STATE_FAILED:
		t.State, t.Error = "failed", v.Reason
	case pb.TaskState_TASK_STATE_CANCELLED:
		t.State, t.Error = "failed", cmp.Or(v.Reason, "the task was cancelled")
	}
	if v.TotalBytes > 0 {
		w := health.TaskWork(row, time.Now())
		t.Progress = &Progress{What: row.Progress.What, DoneBytes: int64(v.DoneBytes), TotalBytes: int64(v.TotalBytes), LeftMs: cmp.Or(w.LeftMs, -1), Rate: int64(w.Rate), TookMs: w.TookMs}
	}
	return t
}
