// This file defines the JSON form of a task.

package admin

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// TaskView is the JSON form of a task.
type TaskView struct {
	_ struct{} `doc:"a task of the cluster"`

	ID         uint64          `json:"id" doc:"ID, which is never reused"`
	Kind       string          `json:"kind" doc:"its kind, such as backup"`
	What       string          `json:"what" doc:"what it does"`
	State      string          `json:"state" enum:"queued,running,waiting,paused,done,failed,cancelled" doc:"its state"`
	Reason     string          `json:"reason,omitempty" doc:"why it does not run, or has failed"`
	Who        string          `json:"who" doc:"the user or machine that asked for it"` // its creator; "" for a policy
	Policy     string          `json:"policy,omitempty" doc:"the policy that made it"`
	Tenant     string          `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Host       string          `json:"host,omitempty" doc:"host that runs it"`
	Attempt    uint32          `json:"attempt" doc:"number of the present attempt"`
	Step       string          `json:"step,omitempty" doc:"its present step"`
	DoneBytes  uint64          `json:"doneBytes" doc:"bytes done"`
	TotalBytes uint64          `json:"totalBytes" doc:"bytes in all; 0 if that is unknown"`
	Began      time.Time       `json:"began" doc:"when it began, in RFC 3339"`
	TookMs     int64           `json:"tookMs" doc:"duration, or the time so far if it has not ended"`
	Log        []string        `json:"log" doc:"the messages so far"`
	Result     json.RawMessage `json:"result,omitempty" doc:"its result, which depends on its kind"`
}

// ViewTask returns the JSON form of a task.
func ViewTask(t *pb.Task) TaskView {
	p := t.GetProgress()
	v := TaskView{ID: t.Id, Kind: t.Kind, What: t.Summary, State: taskState(t), Reason: t.Reason, Who: cmp.Or(t.Who, t.Creator), Policy: t.Policy, Tenant: t.Tenant,
		Host: t.Host, Attempt: t.Attempt, Step: p.GetStep(), DoneBytes: doneBytes(t), TotalBytes: p.GetTotalBytes(),
		Began: time.Unix(0, t.CreatedUnixNs), Log: append([]string{}, t.Log...)}
	end := time.Now()
	if TaskEnded(t) {
		end = time.Unix(0, t.EndedUnixNs)
	}
	v.TookMs = max(0, end.Sub(v.Began).Milliseconds())
	if json.Valid(t.Result) && string(t.Result) != "null" {
		v.Result = t.Result
	}
	return v
}

// doneBytes returns how far a task has come. It is at most the total, if that is known.
func doneBytes(t *pb.Task) uint64 {
	done, total := t.GetProgress().GetDoneBytes(), t.GetProgress().GetTotalBytes()
	switch {
	case total == 0 && done < 1<<10: // only heartbeats
		return 0
	case total == 0:
		return done
	case t.State == pb.TaskState_TASK_STATE_DONE:
		return total
	}
	return min(done, total)
}

// RecentTasks returns those of tasks that have not ended, and the n that ended last, in their order.
func RecentTasks(tasks []*pb.Task, n int) []*pb.Task {
	ended := slices.DeleteFunc(slices.Clone(tasks), func(t *pb.Task) bool { return !TaskEnded(t) })
	slices.SortStableFunc(ended, func(a, b *pb.Task) int { return cmp.Compare(a.EndedUnixNs, b.EndedUnixNs) })
	old := map[uint64]bool{}
	for _, t := range ended[:max(0, len(ended)-n)] {
		old[t.Id] = true
	}
	return slices.DeleteFunc(slices.Clone(tasks), func(t *pb.Task) bool { return old[t.Id] })
}

// taskState returns the word for a task's state.
func taskState(t *pb.Task) string {
	return strings.ToLower(strings.TrimPrefix(t.State.String(), "TASK_STATE_"))
}
