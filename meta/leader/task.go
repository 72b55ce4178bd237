// This file assigns tasks to hosts, and takes them away from hosts that have stopped working on
// them. Everything that must outlast the term is in the tasks' rows (meta/state/task_attempt.go).

package leader

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// TaskSilence is how long no heartbeat may list an attempt before the task is queued again.
	TaskSilence = 30 * time.Second
	// TaskStall is the same for an attempt that makes no progress.
	TaskStall = 10 * time.Minute
	// taskIdle is how long an attempt may make no progress before that is reported.
	taskIdle = 3 * time.Minute
	// taskRecheck is how long the leader remembers which hosts can run a queued task.
	taskRecheck = 10 * time.Second
)

// taskTracker is the term's memory of tasks.
type taskTracker struct {
	mu   sync.Mutex              // guards seen
	seen map[uint64]taskSighting // running tasks

	// Only Tasks uses these. They keep a long queue from being decoded in every pass.
	needs map[uint64]taskNeeds // queued tasks
	hosts string               // the hosts in service and their keys, when needs was filled
	turns map[string]uint64    // for each caller with due tasks, the value of turn when it last got a slot
	turn  uint64
}

// taskSighting is the last time at which a heartbeat listed an attempt, or the leader found it.
type taskSighting struct {
	attempt uint32
	at      time.Duration
	claim   *claim // nil until the task's row has been read
}

// taskNeeds is what a queued task is waiting for.
type taskNeeds struct {
	lock  string   // held by another task
	hosts []string // or a free slot on one of these
	claim claim
	until time.Duration
}

// heard records the attempts that a host runs, of those that it is to run.
func (k *taskTracker) heard(runs, assigned []*pb.TaskAttempt, now time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, at := range assigned {
		if k.seen != nil && slices.ContainsFunc(runs, func(r *pb.TaskAttempt) bool { return r.Id == at.Id && r.Attempt == at.Attempt }) {
			k.seen[at.Id] = taskSighting{attempt: at.Attempt, at: now}
		}
	}
}

// unseenFor returns for how long no heartbeat has listed each of the running tasks.
func (k *taskTracker) unseenFor(running []*pb.Task, now time.Duration) (out []time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	seen := make(map[uint64]taskSighting, len(running))
	for _, task := range running {
		s := k.seen[task.Id]
		if s.attempt != task.Attempt {
			s = taskSighting{attempt: task.Attempt, at: now}
		}
		s.claim = new(claimOf(task))
		seen[task.Id], out = s, append(out, now-s.at)
	}
	k.seen = seen
	return out
}

// Tasks queues the tasks again whose attempts are lost, and assigns queued tasks to hosts. It must
// not be called concurrently.
func (t *Term) Tasks(now time.Duration) error {
	for _, plan := range []func(state.KV, time.Duration) []*pb.TaskAssignment{t.lostAttempts, t.nextAttempts} {
		op := &pb.AssignTasks{}
		if err := t.cfg.State.Read(func(kv state.KV) { op.Assignments = plan(kv, now) }); err != nil {
			return err
		}
		if len(op.Assignments) == 0 {
			continue
		}
		op.Assignments = op.Assignments[:min(len(op.Assignments), state.MaxAssignments)]
		res, err := t.do(Name, &pb.Command{Op: &pb.Command_AssignTasks{AssignTasks: op}})
		if err = cmp.Or(err, status.New(status.Kind(res.GetStatus()), res.GetDetail())); err != nil {
			return err
		}
	}
	return nil
}

// clusterTime returns the current cluster time, which no wrong clock can move.
func (t *Term) clusterTime(kv state.KV, now time.Duration) int64 {
	return t.cfg.Today(now) - state.Offset(kv)
}

// lostAttempts returns the attempts to end. A wrong guess costs only repeated work, because an
// attempt that has ended is fenced.
func (t *Term) lostAttempts(kv state.KV, now time.Duration) (out []*pb.TaskAssignment) {
	running := state.RunningTasks(kv)
	for i, unseen := range t.tasks.unseenFor(running, now) {
		task := running[i]
		as := &pb.TaskAssignment{Task: &pb.TaskAttempt{Id: task.Id, Attempt: task.Attempt}}
		b, up := t.host(task.Host, now)
		switch {
		case !up && (!task.Begun || t.stopped(task.Host, b) || max(unseen, t.silentFor(task.Host, now)) >= TaskSilence):
			as.Reason = fmt.Sprintf("host %s is down", task.Host)
		case unseen >= TaskSilence:
			as.Reason, as.Crashed = fmt.Sprintf("the worker on host %s has not run it for %v", task.Host, TaskSilence), true
		case t.clusterTime(kv, now)-task.ProgressClockNs >= int64(TaskStall):
			as.Reason = fmt.Sprintf("it made no progress on host %s for %.0f minutes", task.Host, TaskStall.Minutes())
		default:
			continue
		}
		out = append(out, as)
	}
	return out
}

// taskHosts are the hosts that take tasks now.
type taskHosts struct {
	hosts     []*pb.Host
	free      map[string]int      // slots, by name; only hosts that have some
	callers   map[string][]string // of the tasks on each host
	scheduled map[string][]string // likewise, of the scheduled ones
}

func (t *Term) taskHosts(kv state.KV, now time.Duration) taskHosts {
	v := taskHosts{free: map[string]int{}, callers: map[string][]string{}, scheduled: map[string][]string{}}
	for _, h := range state.Hosts(kv) {
		if b, up := t.host(h.Name, now); b == nil || !up || t.stopped(h.Name, b) || state.TakesNothing(h) {
			continue
		}
		v.hosts, v.callers[h.Name] = append(v.hosts, h), state.CallersOn(kv, h.Name)
		if n := state.TasksPerHost - len(v.callers[h.Name]); n > 0 {
			v.free[h.Name], v.scheduled[h.Name] = n, t.tasks.scheduledOn(kv, h.Name)
		}
	}
	return v
}

// String describes what decides whether a host can run a task.
func (v taskHosts) String() string {
	var b strings.Builder
	for _, h := range v.hosts {
		fmt.Fprintln(&b, h.Name, h.Features, h.Wraps, h.WrongKeys)
	}
	return b.String()
}

// nextAttempts assigns due tasks, taking turns among callers, until no host has a free slot.
func (t *Term) nextAttempts(kv state.KV, now time.Duration) (out []*pb.TaskAssignment) {
	k, due := &t.tasks, state.DueTasks(kv, t.clusterTime(kv, now))
	if len(due) == 0 {
		k.needs = nil
		return nil
	}
	v := t.taskHosts(kv, now)
	if hosts := v.String(); k.needs == nil || hosts != k.hosts {
		k.needs, k.hosts = map[uint64]taskNeeds{}, hosts
	}
	maps.DeleteFunc(k.needs, func(_ uint64, n taskNeeds) bool { return now >= n.until })
	taken := map[string]bool{} // locks that are held, or that this pass has given away
	k.serveFairly(due, v, func(d state.DueTask) bool {
		if n, known := k.needs[d.ID]; known && n.lock != "" && (taken[n.lock] || state.LockHolder(kv, n.lock) != 0) {
			taken[n.lock] = true
			return false
		} else if known && n.lock == "" && !v.hasSlotOn(n.hosts, n.claim) {
			return false
		}
		task := state.TaskByID(kv, d.ID)
		n := taskNeeds{claim: claimOf(task), until: now + taskRecheck}
		if n.lock = state.TaskBlocked(kv, task, taken); n.lock == "" {
			n.hosts, _ = state.TaskHosts(kv, task, v.hosts) // TaskExplainer reports the error
		}
		host := v.choose(kv, task, n.hosts)
		if host == "" {
			k.needs[d.ID] = n
			return false
		}
		delete(k.needs, d.ID)
		v.take(host, n.claim)
		for _, lock := range state.TaskLocks(task) {
			taken[lock] = true
		}
		out = append(out, &pb.TaskAssignment{Task: &pb.TaskAttempt{Id: d.ID, Attempt: task.Attempt}, Host: host})
		return true
	})
	return out
}

// choose picks one of the able hosts that has a free slot, or "". A first attempt goes to the holder
// of the task's volume, or else to the least busy host, preferably one with a replica. Later attempts
// take the hosts in turn, because the cause of a failure may be the host.
func (v taskHosts) choose(kv state.KV, task *pb.Task, able []string) string {
	able = slices.DeleteFunc(slices.Clone(able), func(host string) bool { return !v.hasSlot(host, claimOf(task)) })
	if len(able) == 0 {
		return ""
	}
	if task.Host != "" {
		return able[max(0, slices.IndexFunc(able, func(host string) bool { return host > task.Host }))]
	}
	score := map[string]int{}
	for _, vol := range state.TaskVolumes(kv, task) {
		if !vol.Maintenance && slices.Contains(able, vol.HolderHost) {
			return vol.HolderHost
		}
		for _, m := range vol.Members {
			if m.InSync {
				score[m.Host] = 1
			}
		}
	}
	return slices.MaxFunc(able, func(a, b string) int {
		return cmp.Or(cmp.Compare(v.free[a], v.free[b]), cmp.Compare(score[a], score[b]))
	})
}

// TaskExplainer returns a function that adds to a queued task the reason why no host runs it, and to
// a running one that it makes no progress. The reason is not stored, so a long queue causes no log entries.
func (t *Term) TaskExplainer(now time.Duration) func(state.KV, *pb.Task) {
	var v *taskHosts // read when the first queued task is found
	return func(kv state.KV, task *pb.Task) {
		if task.State == pb.TaskState_TASK_STATE_RUNNING && task.Reason == "" && t.clusterTime(kv, now)-task.ProgressClockNs >= int64(taskIdle) {
			task.Reason = fmt.Sprintf("it has made no progress on host %s for over %.0f minutes", task.Host, taskIdle.Minutes())
			if name := task.GetScope().GetRepository(); name != "" {
				task.Reason += fmt.Sprintf("; check that the storage of repository %s responds there", name)
			}
		}
		if task.State != pb.TaskState_TASK_STATE_QUEUED {
			return
		}
		if v == nil {
			hosts := t.taskHosts(kv, now)
			v = &hosts
		}
		if lock := state.TaskBlocked(kv, task, nil); lock != "" {
			task.Reason = fmt.Sprintf("task %d is working on the same data, and must end first", state.LockHolder(kv, lock))
		} else if able, err := state.TaskHosts(kv, task, v.hosts); err != nil {
			task.Reason = err.Error()
		} else if !v.hasSlotOn(able, claim{}) {
			task.Reason = fmt.Sprintf("every host that can run it is already running %d tasks", state.TasksPerHost)
		} else if !v.hasSlotOn(able, claimOf(task)) {
			task.Reason = "every host that can run it keeps its last slot for the tasks of other users and tenants"
		}
	}
}
