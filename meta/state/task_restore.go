// This file pauses tasks after a restore of the metadata. The restored cluster may be a copy that
// runs beside the original, and must not expire or overwrite the original's backups on its own.

package state

import (
	"fmt"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// attemptGap keeps new attempts above those that ran after the backup was made. A random distance
// is added, which tells two restores of one backup apart.
const attemptGap = uint32(1) << 16

// repeatDrillFormat is the state version from which a restore repeats a drill instead of failing it.
const repeatDrillFormat = 8

const pausedReason = "the metadata was restored from a backup; once you are sure that the original cluster no longer runs, use `cairn task resume`"

// UnfinishedTag marks a volume that a task was still creating or restoring when a metadata backup was made.
const UnfinishedTag = "unfinished-task"

var pausedKey = key(tMeta, "tasks-paused")

// TasksPaused reports whether policies, and the tasks of a restored metadata backup, wait for
// ResumeTasks. Tasks that users have created since are not affected.
func TasksPaused(kv KV) bool { return kv.Get(pausedKey) != nil }

// pauseTasks is part of the first entry after a restore.
func (a *apply) pauseTasks(random uint64) {
	if FormatOf(a.kv) < TaskFormat {
		return
	}
	a.kv.Set(pausedKey, []byte{1})
	a.doubtStandbys()
	for _, t := range Tasks(a.kv) {
		switch {
		case TaskEnded(t):
		case inPlace(t):
			a.pauseInPlace(t)
		case t.Id == drillOf(a.kv, t.Tenant).GetId() && FormatOf(a.kv) >= repeatDrillFormat:
			a.repeatDrill(t)
		case len(t.OwnedVolumes)+len(t.OwnedVms) > 0:
			a.abandonRestored(t)
		case t.Policy != "":
			a.abandonRun(t)
		case t.Attempt > 0 && t.Scope.GetRepository() != "" && (len(t.Scope.ReadVolumes) > 0 || t.Scope.Vm != ""):
			// The original may have completed its backup, which a further attempt would replace.
			t.Status = uint32(status.Conflict)
			a.endTask(t, taskFailed, "the metadata was restored from a backup that was made while this task ran: `cairn backup ls` shows whether its backup was completed")
		default:
			a.unlock(t) // users' new tasks must not wait for it
			t.State, t.Reason, t.RetryClockNs = taskPaused, pausedReason, 0
			t.Attempt += attemptGap + uint32(random)%(16*attemptGap)
			a.storeTask(t)
		}
	}
}

// repeatDrill cancels a drill, which removes its scratch volumes, and requests another. The
// interruption says nothing about the backup, so the previous outcome stays.
func (a *apply) repeatDrill(t *pb.Task) {
	before := a.protectionOfTask(t.Id)
	if a.abandonRun(t); before == nil {
		return
	}
	r := a.protection(before.Policy, before.Subject)
	r.Drill.Last, r.Drill.Requested = before.Drill.Last, true
	a.putProtection(r)
}

// abandonRestored fails a task that was creating volumes, and keeps them. The task may have finished
// after the backup, and its volumes may hold newer data, which resuming would overwrite and
// cancelling would remove.
func (a *apply) abandonRestored(t *pb.Task) {
	names := a.keepUnfinished(t)
	t.Status = uint32(status.Conflict)
	a.endTask(t, taskFailed, fmt.Sprintf("the metadata was restored from a backup that was made while this task ran, so what it created may be "+
		"incomplete, or may have been in use since: check and keep, or remove, %s", listed(append(names, t.OwnedVms...))))
}

// keepUnfinished releases what a task has created, and tags the volumes. It returns their names.
func (a *apply) keepUnfinished(t *pb.Task) (names []string) {
	for _, v := range a.ownedVolumes(t) {
		setTag(v, UnfinishedTag, fmt.Sprint(t.Id))
		put(a.kv, key(tVolume, v.Id), v)
		names = append(names, v.Name)
	}
	a.releaseOwned(t)
	return names
}

func (a *apply) resumeTasks(*pb.ResumeTasks) (*pb.Result, error) {
	if !TasksPaused(a.kv) {
		return &pb.Result{}, nil
	}
	a.kv.Delete(pausedKey)
	for _, t := range Tasks(a.kv) {
		if t.State == taskPaused && !inPlace(t) {
			t.State, t.Reason = taskQueued, ""
			a.storeTask(t)
		}
	}
	a.event("tasks and policies resumed")
	return &pb.Result{}, nil
}
