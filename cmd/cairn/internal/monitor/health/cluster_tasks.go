// This file reports the cluster's tasks: their progress, and those that need attention.

package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	failureShown  = 24 * time.Hour   // how long a failed task is reported
	queuedTooLong = 10 * time.Minute // until a user's queued task is reported
	manyRestarts  = 3                // from which an unfinished task is reported
	tasksShown    = 5                // of each state; the others are counted

	// An ended task is listed as work for workShown, if it took at least workWorthShowing.
	workShown        = time.Hour
	workWorthShowing = 10 * time.Second
	workMax          = 20

	estimateAfter = 3 * time.Second
)

// TaskWork returns the rate and outlook of a task. The rate is the average since its first attempt.
func TaskWork(t *pb.Task, now time.Time) Work {
	w, p := Work{What: t.Summary, State: "running"}, t.GetProgress()
	if state.TaskEnded(t) {
		if w.State, now = "failed", time.Unix(0, t.EndedUnixNs); t.State == pb.TaskState_TASK_STATE_DONE {
			w.State = "done"
		}
	}
	took := now.Sub(time.Unix(0, t.StartedUnixNs))
	if t.StartedUnixNs == 0 || took <= 0 {
		return w
	}
	rate := float64(p.GetDoneBytes()) / took.Seconds()
	w.TookMs, w.Rate = took.Milliseconds(), uint64(rate)
	if t.State == pb.TaskState_TASK_STATE_RUNNING && p.GetDoneBytes() < p.GetTotalBytes() {
		if w.LeftBytes = p.TotalBytes - p.DoneBytes; w.Rate > 0 && took >= estimateAfter && t.Reason == "" {
			w.LeftMs = int64(min(1000*float64(w.LeftBytes)/rate, 1e12))
		}
	}
	return w
}

// WorkOfTasks returns the running tasks, and then the long ones of users that have just finished.
// tasks are in the order of creation.
func WorkOfTasks(tasks []*pb.Task, now time.Time) []Work {
	var running, done []Work
	for _, t := range slices.Backward(tasks) {
		switch w := TaskWork(t, now); {
		case t.State == pb.TaskState_TASK_STATE_RUNNING:
			running = append(running, w)
		case w.State == "done" && t.Policy == "" && w.TookMs >= workWorthShowing.Milliseconds() && now.Sub(time.Unix(0, t.EndedUnixNs)) < workShown:
			done = append(done, w)
		}
	}
	all := append(running, done...)
	return all[:min(len(all), workMax)]
}

// taskHealth reports tasks that are paused, wait, or have failed. A failure is only information: it
// is over, and its command has usually reported it already.
func taskHealth(w *Cluster, now time.Time) (out []Finding) {
	var waiting, restarted, queued, failed []Finding
	paused, succeeded, reported := 0, map[string]bool{}, w.Protection.reportedTasks()
	for _, t := range slices.Backward(w.Tasks) {
		name := fmt.Sprintf("task %d (%s)", t.Id, t.Summary)
		cancel := fmt.Sprintf("`cairn task cancel %d`", t.Id)
		switch {
		case t.State == pb.TaskState_TASK_STATE_DONE:
			succeeded[t.Summary] = true
		case reported[t.Id]:
		case t.State == pb.TaskState_TASK_STATE_FAILED && !succeeded[t.Summary] && now.Sub(time.Unix(0, t.EndedUnixNs)) < failureShown:
			f := Finding{Severity: Info, What: name + " has failed: " + t.Reason, Since: units.Time(t.EndedUnixNs),
				Next: fmt.Sprintf("see `cairn task show %d`, remove the cause and start it again", t.Id)}
			if t.Kind == state.SweepKind { // it runs unattended
				f.Severity, f.Means = Notice, "expired backups keep their space, and the locks of immutable backups may not be renewed"
				out = append(out, f)
			} else {
				failed = append(failed, f)
			}
		case state.TaskEnded(t):
		case t.State == pb.TaskState_TASK_STATE_PAUSED:
			paused++
		case t.State == pb.TaskState_TASK_STATE_WAITING, t.Reason != "" && (t.Waits > 0 || t.State == pb.TaskState_TASK_STATE_RUNNING): // also during a retry or a stall
			waiting = append(waiting, Finding{Code: "task-waiting", Affected: []string{name}, Severity: Warning, What: name + " is waiting: " + t.Reason,
				Next: "remove the cause, and the task resumes automatically; or stop it with " + cancel})
		case t.Restarts >= manyRestarts:
			restarted = append(restarted, Finding{Code: "task-restarting", Affected: []string{name}, Severity: Warning, Means: "it may never finish",
				What: fmt.Sprintf("%s was restarted %d times, last because %s", name, t.Restarts, t.RestartReason),
				Next: "see that host's log and remove the cause; or stop the task with " + cancel})
		case t.State == pb.TaskState_TASK_STATE_QUEUED && t.Policy == "" && t.Reason != "" && now.Sub(time.Unix(0, t.CreatedUnixNs)) >= queuedTooLong:
			queued = append(queued, Finding{Severity: Notice, What: name + " is queued: " + t.Reason,
				Next: "it starts when a host can run it; or stop it with " + cancel})
		}
	}
	if w.TasksPaused && (paused > 0 || w.Protection == nil || len(w.Protection.Policies) == 0) { // otherwise the policies report it
		f := Finding{Severity: Info, What: "policies are paused, because the metadata was restored from a backup", Means: "no scheduled snapshot or backup is made",
			Next: "make sure that the original cluster no longer runs, then run `cairn task resume`"}
		if paused > 0 {
			f.Code, f.Severity, f.What = "tasks-paused", Warning, units.Count(paused, "task")+" and all "+f.What
		}
		out = append(out, f)
	}
	return slices.Concat(out, firstOf(waiting, "waiting"), firstOf(restarted, "restarted"), firstOf(queued, "queued"), firstOf(failed, "failed"))
}

// reportedTasks returns the waiting and failed tasks that the policies' findings cover. w may be nil.
func (w *Protection) reportedTasks() map[uint64]bool {
	if w == nil {
		return nil
	}
	tasks := map[uint64]bool{}
	for _, p := range w.Policies {
		for _, s := range p.Subjects {
			if s.Selected && s.Waiting != "" {
				tasks[s.Task] = true
			}
			for _, o := range []*Outcome{s.LastRun, s.LastDrill, s.LastVerification} {
				if s.Selected && o.failed() {
					tasks[o.Task] = true
				}
			}
		}
	}
	return tasks
}

// firstOf shortens a long list of findings about tasks in one state.
func firstOf(fs []Finding, is string) []Finding {
	if len(fs) <= tasksShown {
		return fs
	}
	more := Finding{Code: fs[0].Code, Severity: fs[0].Severity, What: "and " + units.Count(len(fs)-tasksShown, "more "+is+" task"), Next: "see `cairn task ls --all`"}
	for _, f := range fs[tasksShown:] {
		more.Affected = append(more.Affected, f.Affected...)
	}
	return append(fs[:tasksShown], more)
}
