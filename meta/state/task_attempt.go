// This file implements the attempts of a task. The leader chooses a host and commits the next
// attempt; the worker there begins it once, reports its progress, and ends it. An attempt that has
// ended can change nothing (CurrentTask).

package state

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of attempts.
const (
	TasksPerHost   = 4
	MaxAssignments = 256 // in one AssignTasks
	MaxCrashes     = 5   // in a row, without progress in between

	firstRetry = 2 * time.Second // of a waiting task; it doubles with each attempt that makes no progress
	lastRetry  = 5 * time.Minute

	maxTaskCursor   = 4 << 10
	maxTaskResult   = 64 << 10
	maxTaskLogLines = 128
	maxTaskLogBytes = 32 << 10
)

// CurrentTask returns the task if the attempt is running, and Fenced otherwise.
func CurrentTask(kv KV, at *pb.TaskAttempt) (*pb.Task, error) {
	t := TaskByID(kv, at.GetId())
	switch {
	case t.GetState() == taskCancelled:
		return nil, status.Errorf(status.Fenced, "task %d was cancelled", t.Id)
	case t.GetState() != taskRunning || t.Attempt != at.GetAttempt():
		return nil, status.Errorf(status.Fenced, "attempt %d of task %d has ended", at.GetAttempt(), at.GetId())
	}
	return t, nil
}

// TasksOn returns the attempts that a host is to run.
func TasksOn(kv KV, host string) (out []*pb.TaskAttempt) {
	kv.Scan(key(tTaskIndex, "h", host, "\x00"), nil, func(k, v []byte) bool {
		out = append(out, &pb.TaskAttempt{Id: u64(k[len(k)-8:]), Attempt: uint32(u64(v))})
		return true
	})
	return out
}

// RunningTasks returns the tasks that are assigned to a host, ordered by host.
func RunningTasks(kv KV) (out []*pb.Task) {
	var running []uint64
	kv.Scan(key(tTaskIndex, "h"), nil, func(k, _ []byte) bool {
		running = append(running, u64(k[len(k)-8:]))
		return true
	})
	for _, id := range running {
		out = append(out, TaskByID(kv, id))
	}
	return out
}

// DueTasks returns the tasks that need a host at a cluster time: those of users first,
// and each class in the order of creation.
func DueTasks(kv KV, clock int64) (due []DueTask) {
	kv.Scan(key(tTaskIndex, "q"), nil, func(k, v []byte) bool {
		if int64(u64(v)) <= clock {
			due = append(due, DueTask{u64(k[len(k)-8:]), string(v[8:])})
		}
		return true
	})
	return due
}

// TaskVolumes returns the existing volumes that a task works on: its own, those that it writes or
// reads, and those of its VM.
func TaskVolumes(kv KV, t *pb.Task) (out []*pb.Volume) {
	s := t.GetScope()
	for _, id := range slices.Concat(t.OwnedVolumes, s.GetWriteVolumes(), s.GetReadVolumes()) {
		out = append(out, VolumeByID(kv, id))
	}
	for _, disk := range VolumesOf(VMByName(kv, s.GetVm())) {
		out = append(out, VolumeByName(kv, disk))
	}
	return slices.DeleteFunc(out, func(v *pb.Volume) bool { return v == nil || v.DeletedUnixNs > 0 })
}

// TaskHosts returns those of the given hosts that have what a task needs. If none has, the error
// says why. A volume or repository that no longer exists is no obstacle: the worker reports it.
func TaskHosts(kv KV, t *pb.Task, hosts []*pb.Host) (able []string, err error) {
	keys := t.GetScope().GetKeys()
	for _, v := range TaskVolumes(kv, t) {
		if err := checkTrusted(v); err != nil {
			return nil, err
		}
		if v.HolderHost != "" && !v.Maintenance && !HasFeature(HostByName(kv, v.HolderHost), FeatureTasks) {
			return nil, status.Errorf(status.Unsupported, "volume %s is attached on host %s, whose cairn version does not support tasks: upgrade that host", v.Name, v.HolderHost)
		}
		keys = slices.Concat(keys, keysOf(kv, v))
	}
	repository := RepositoryByName(kv, t.GetScope().GetRepository())
	err = status.Errorf(status.Unavailable, "no host is up and in service: see `cairn host ls`")
	if repository != nil {
		err = status.Errorf(status.Unavailable, "none of the hosts of repository %s (%s) is up and in service: see `cairn host ls`", repository.Name, listed(repository.Hosts))
	}
	for _, h := range hosts {
		if repository != nil && !slices.Contains(repository.Hosts, h.Name) {
			continue
		}
		why := checkTaskHost(h, keys)
		if why == nil && repository != nil {
			why = CheckRepositoryHost(kv, repository.Name, h.Name)
		}
		if why != nil {
			err = why
		} else {
			able = append(able, h.Name)
		}
	}
	if len(able) == 0 {
		return nil, err
	}
	return able, nil
}

func checkTaskHost(h *pb.Host, keys []string) error {
	if !HasFeature(h, FeatureTasks) {
		return status.Errorf(status.Unsupported, "the cairn version on host %s does not support tasks: upgrade it", h.Name)
	}
	for _, k := range keys {
		if h.Wraps[k] == "" || slices.Contains(h.WrongKeys, k) {
			return status.Errorf(status.Permission, "the task needs encryption key %q, which host %s does not have: copy the key file there and add it to the "+
				"configuration as a [[key]]; `cairn key ls` lists the hosts that have it", k, h.Name)
		}
	}
	return nil
}

// TaskLocks returns the locks that a task has from its first attempt until it ends. It takes all or
// none, so tasks cannot deadlock. A tenant's named locks cannot block anybody else.
func TaskLocks(t *pb.Task) (locks []string) {
	for _, id := range t.Scope.GetWriteVolumes() {
		locks = append(locks, idName(id))
	}
	for _, name := range t.Scope.GetLocks() {
		locks = append(locks, t.Tenant+"/"+name)
	}
	return locks
}

// LockHolder returns the id of the task that has a lock, or 0.
func LockHolder(kv KV, lock string) uint64 { return u64(kv.Get(key(tTaskIndex, "l", lock))) }

// TaskBlocked returns a lock that a task needs and another task has, or "". promised are free locks
// that other tasks are about to get. A policy's run also waits for a flatten of its volumes, which its
// snapshot would make fail.
func TaskBlocked(kv KV, t *pb.Task, promised map[string]bool) (lock string) {
	for _, lock := range TaskLocks(t) {
		if id := LockHolder(kv, lock); id != t.Id && (id != 0 || promised[lock]) {
			return lock
		}
	}
	if lock := restoreLock(kv, t); lock != "" || t.Kind != policy.RunKind {
		return lock
	}
	for _, id := range t.Scope.GetReadVolumes() {
		if TaskByID(kv, LockHolder(kv, idName(id))).GetKind() == FlattenKind {
			return idName(id)
		}
	}
	return ""
}

func (a *apply) assignTasks(op *pb.AssignTasks) (*pb.Result, error) {
	if len(op.Assignments) > MaxAssignments {
		return nil, status.Errorf(status.TooBig, "one command assigns at most %d tasks", MaxAssignments)
	}
	for _, as := range op.Assignments {
		t := TaskByID(a.kv, as.Task.GetId())
		switch {
		case t == nil || t.Attempt != as.Task.GetAttempt():
		case as.Host == "" && t.State == taskRunning:
			a.taskEvent(t, &pb.Event{What: fmt.Sprintf("task %d is queued again: %s", t.Id, as.Reason)})
			a.restart(t, as.Reason, as.Crashed)
		case as.Host != "" && (t.State == taskQueued || t.State == taskWaiting):
			a.beginAttempt(t, as.Host)
		}
	}
	return &pb.Result{}, nil
}

// beginAttempt assigns a task to a host, unless the leader's view was out of date.
func (a *apply) beginAttempt(t *pb.Task, host string) {
	h := HostByName(a.kv, host)
	if h == nil || len(TasksOn(a.kv, host)) >= TasksPerHost || TaskBlocked(a.kv, t, nil) != "" {
		return
	}
	if _, err := TaskHosts(a.kv, t, []*pb.Host{h}); err != nil {
		return
	}
	for _, lock := range TaskLocks(t) {
		a.kv.Set(key(tTaskIndex, "l", lock), put64(t.Id))
	}
	if t.Waits == 0 { // otherwise the reason holds until the task makes progress
		t.Reason = ""
	}
	t.Attempt++
	t.State, t.Host, t.Begun = taskRunning, host, false
	t.StartedUnixNs, t.ProgressClockNs, t.RetryClockNs = cmp.Or(t.StartedUnixNs, a.now), a.clock, 0
	a.storeTask(t)
}

// restart is requeue for an attempt that its worker has not ended.
func (a *apply) restart(t *pb.Task, reason string, crashed bool) {
	if t.Begun && FormatOf(a.kv) >= limitsFormat {
		t.Restarts, t.RestartReason = t.Restarts+1, reason
	}
	a.requeue(t, reason, crashed)
}

// requeue ends an attempt so that the next one can start at once.
func (a *apply) requeue(t *pb.Task, reason string, crashed bool) {
	if crashed {
		t.Crashes++
	}
	if t.Crashes >= MaxCrashes {
		t.Status = uint32(status.Internal)
		a.endTask(t, taskFailed, fmt.Sprintf("the task's worker crashed %d times in a row: see the log of host %s (%s)", t.Crashes, t.Host, reason))
		return
	}
	a.detachOwned(t)
	t.State, t.Reason = taskQueued, reason
	a.storeTask(t)
}

// doAsTask runs a command with the rights of a task, and records what it has created.
func (a *apply) doAsTask(cmd *pb.Command) (*pb.Result, error) {
	t, err := CurrentTask(a.kv, cmd.Task)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(TaskMay(a.kv, t, cmd), checkProgress(cmd.TaskProgress)); err != nil {
		return nil, err
	}
	a.task, a.who = t, t.Who
	if cmd.GetUpdateTask() != nil {
		return a.do(cmd)
	}
	res, err := a.doOwning(t, cmd)
	if err == nil {
		a.recordProgress(t, cmd.TaskProgress)
		a.storeTask(t)
	}
	return res, err
}

func checkProgress(p *pb.TaskProgress) error {
	if len(p.GetCursor()) > maxTaskCursor || len(p.GetStep())+len(p.GetWhat()) > maxTextBytes {
		return status.Errorf(status.TooBig, "a task's cursor is limited to %d bytes, and the names of its step to %d", maxTaskCursor, maxTextBytes)
	}
	return nil
}

// recordProgress stores a worker's progress. Only a new step, a new cursor or more bytes count as
// progress: an attempt that starts over and fails at the same point has made none.
func (a *apply) recordProgress(t *pb.Task, p *pb.TaskProgress) {
	if p == nil {
		return
	}
	old := t.Progress
	t.Progress = proto.CloneOf(p)
	moved := p.Step != old.GetStep() || !bytes.Equal(p.Cursor, old.GetCursor())
	if moved || p.DoneBytes != old.GetDoneBytes() {
		t.ProgressClockNs = a.clock
	}
	if moved { // only this survives the attempt
		t.Crashes, t.Waits = 0, 0
	}
	if moved || p.DoneBytes > old.GetDoneBytes() {
		t.Reason = ""
	}
}

func (a *apply) updateTask(op *pb.UpdateTask) (*pb.Result, error) {
	t := a.task
	if t == nil {
		return nil, status.Errorf(status.Invalid, "a task's report must name its attempt")
	}
	if err := checkProgress(op.Progress); err != nil {
		return nil, err
	}
	switch {
	case len(op.Result) > maxTaskResult:
		return nil, status.Errorf(status.TooBig, "a task's result is limited to %d bytes", maxTaskResult)
	case !slices.Contains([]pb.TaskState{0, taskRunning, taskQueued, taskWaiting, taskDone, taskFailed}, op.State):
		return nil, status.Errorf(status.Invalid, "a worker cannot give a task the state %v", op.State)
	case op.Begin && t.Begun:
		a.restart(t, "its worker on host "+t.Host+" ended unexpectedly", true)
		return failed(status.Errorf(status.Fenced, "attempt %d of task %d had already begun, and has ended", t.Attempt, t.Id)), nil
	case op.Begin:
		t.Begun = true
		a.storeTask(t)
		return &pb.Result{Task: t}, nil
	}
	a.recordProgress(t, op.Progress)
	addToLog(t, op.Log)
	switch reason := shortened(op.Reason); op.State {
	case taskQueued:
		a.requeue(t, reason, false)
	case taskWaiting:
		a.detachOwned(t)
		t.State, t.Reason, t.RetryClockNs = taskWaiting, reason, a.clock+int64(min(firstRetry<<min(t.Waits, 16), lastRetry))
		t.Waits, t.Crashes = t.Waits+1, 0
		a.storeTask(t)
	case taskDone:
		if err := a.commitInPlace(t, a.cmd.InPlace); err != nil {
			t.Status = uint32(status.Of(err))
			a.endTask(t, taskFailed, shortened("the restore was rolled back: "+err.Error()))
			break
		}
		if t.Result = op.Result; op.Discard {
			a.detachOwned(t)
			a.removeOwned(t)
		}
		a.endTask(t, taskDone, "")
	case taskFailed:
		t.Result, t.Status = op.Result, cmp.Or(op.Status, uint32(status.Internal))
		a.endTask(t, taskFailed, cmp.Or(reason, "the worker gave no reason"))
	default:
		a.storeTask(t)
	}
	return &pb.Result{}, nil
}

// addToLog appends messages to a task's log, and drops the oldest beyond its limits.
func addToLog(t *pb.Task, lines []string) {
	for _, line := range lines {
		t.Log = append(t.Log, shortened(line))
	}
	t.LogLines += uint64(len(lines))
	size := 0
	for i, v := range slices.Backward(t.Log) {
		if size += len(v); size > maxTaskLogBytes || len(t.Log)-i > maxTaskLogLines {
			t.Log = t.Log[i+1:]
			return
		}
	}
}

func shortened(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "")
}
