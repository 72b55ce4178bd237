// This file schedules the sweeps of repositories: tasks that free the space of deleted backups, and
// renew the locks of the newest ones.

package state

import (
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SweepKind is the kind of a sweep's task.
const SweepKind = "sweep"

const (
	sweepInterval = 7 * 24 * time.Hour
	sweepsPerLock = 6 // in a lock period, so that a few failures do not let the newest lock lapse

	// fullSweepGap is the least time between two sweeps of a full repository in which nothing has expired.
	fullSweepGap = 15 * time.Minute
)

// SweepTask returns the task that sweeps a repository.
func SweepTask(repository string) *pb.Task {
	return &pb.Task{Kind: SweepKind, Summary: "sweep repository " + repository, Scope: &pb.TaskScope{Repository: repository, Locks: []string{SweepKind + " " + repository}}}
}

func sweepDue(r *pb.Repository, clock int64) bool {
	every := int64(sweepInterval)
	if r.LockSeconds > 0 && r.LockSeconds/sweepsPerLock < int64(sweepInterval/time.Second) {
		every = max(int64(time.Minute), r.LockSeconds*int64(time.Second)/sweepsPerLock)
	}
	return clock-r.SweptClockNs >= every
}

// SweepsDue returns the repositories for which the leader should propose SweepRepository at this
// cluster time.
func SweepsDue(kv KV, clock int64) (names []string) {
	if TasksPaused(kv) {
		return nil
	}
	for _, r := range Repositories(kv) {
		if sweepDue(r, clock) && checkWritable(kv, r.Name) == nil {
			names = append(names, r.Name)
		}
	}
	return names
}

// sweepRepository starts a sweep that is due. If the previous one has not ended, this one is skipped.
func (a *apply) sweepRepository(op *pb.SweepRepository) (res *pb.Result, err error) {
	res = &pb.Result{}
	r := RepositoryByName(a.kv, op.Name)
	if r == nil || !sweepDue(r, a.clock) || TasksPaused(a.kv) {
		return res, nil
	}
	if sweeps, _ := tasksOfRepository(a.kv, r.Name); len(sweeps) == 0 {
		if res.Task, err = a.startTask(SweepTask(r.Name)); err != nil {
			return nil, err
		}
		r.SweptUnixNs = a.now
	}
	r.SweptClockNs = a.clock
	put(a.kv, repositoryKey(r.Name), r)
	return res, nil
}

// sweepFull starts a sweep of a repository in which a task has run out of space.
func (a *apply) sweepFull(name string) error {
	c := conditionOf(a.kv, name)
	if TasksPaused(a.kv) || c.SweptClockNs != 0 && time.Duration(a.clock-c.SweptClockNs) < fullSweepGap {
		return nil
	}
	if sweeps, _ := tasksOfRepository(a.kv, name); len(sweeps) > 0 {
		return nil
	}
	if _, err := a.startTask(SweepTask(name)); err != nil {
		return err
	}
	c.SweptClockNs = a.clock
	put(a.kv, conditionKey(name), c)
	return nil
}

// backupsDeleted notes that another sweep of a full repository would free space.
func (a *apply) backupsDeleted(name string) {
	if c := conditionOf(a.kv, name); c.SweptClockNs != 0 {
		c.SweptClockNs = 0
		put(a.kv, conditionKey(name), c)
	}
}

// tasksOfRepository returns a repository's unfinished tasks. O(tasks).
func tasksOfRepository(kv KV, name string) (sweeps, others []*pb.Task) {
	for _, t := range Tasks(kv) {
		switch {
		case TaskEnded(t) || t.Scope.GetRepository() != name:
		case t.Kind == SweepKind:
			sweeps = append(sweeps, t)
		default:
			others = append(others, t)
		}
	}
	return sweeps, others
}

// endRepositoryTasks cancels the sweeps of a repository that is being removed, and forgets its condition.
// Any other task prevents the removal.
func (a *apply) endRepositoryTasks(name string) error {
	sweeps, others := tasksOfRepository(a.kv, name)
	if len(others) > 0 {
		return status.Errorf(status.Held, "task %d (%s) is using repository %s: wait until it has ended, or run `cairn task cancel %[1]d`", others[0].Id, others[0].Summary, name)
	}
	for _, t := range sweeps {
		a.endTask(t, taskCancelled, "repository "+name+" was removed")
	}
	if a.kv.Get(conditionKey(name)) != nil {
		a.kv.Delete(conditionKey(name))
	}
	return nil
}
