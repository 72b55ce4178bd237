// This file lets the files of backups vanish and return, as in a repository that is being copied back. While
// they are away, no older backup may pass for the latest. When they return, the backup must be intact.

package protection

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

// absences is what the storage has hidden.
type absences struct {
	vanished int // backups so far
	away     []absence
	givenUp  map[string]bool // backups that were to be deleted while they were away
}

type absence struct {
	task  *backupTask
	files []string // by name in the storage, the index first
	data  [][]byte
}

func (w *world) isAway(name string) bool {
	return slices.ContainsFunc(w.away, func(a absence) bool { return a.task.Name() == name })
}

// vanishOrReturn returns the process that it has started, or nil.
func (w *world) vanishOrReturn() *process {
	switch n := w.rng.IntN(8); {
	case len(w.away) > 0 && n == 0 && len(w.away[0].files) == 1: // it never returns
		t := w.away[0].task
		w.away, w.givenUp[t.Name()] = w.away[1:], true
		w.reached["missing backup given up"]++
		return w.expire(t)
	case len(w.away) > 0 && n < 6:
		w.comeBack()
	default: // no process is left that could write another file of a first attempt
		if t := w.pick(func(t *backupTask) bool { return w.listed(t) && !t.expiring && t.Attempt == 1 }); t != nil {
			w.vanish(t, n%2 == 0)
			return w.sweep()
		}
	}
	return nil
}

// vanish hides a backup's index. It hides the receipt only if another trace stays.
func (w *world) vanish(t *backupTask, withReceipt bool) {
	index, receipt, inPacks := w.observer().Traces(t.reported)
	a, b, what := absence{task: t, files: []string{index}}, w.storage.Direct(), "vanished index"
	if withReceipt && inPacks {
		a.files, what = append(a.files, receipt), "vanished index and receipt"
	}
	for _, name := range a.files {
		data, err := b.Get(w.ctx, name)
		w.must(err)
		w.must(b.Remove(w.ctx, name))
		a.data = append(a.data, data)
	}
	w.note("fault", what, t.Name())
	w.reached[what]++
	w.vanished, w.away = w.vanished+1, append(w.away, a)
	w.check()
}

// comeBack returns the files that have been away for longest.
func (w *world) comeBack() {
	a := w.away[0]
	for i, name := range a.files {
		w.must(w.storage.Direct().Put(w.ctx, name, a.data[i]))
	}
	w.note("fault", "returned index", a.task.Name())
	w.reached["returned index"]++
	w.away = w.away[1:]
	w.check()
}

// checkAbsencesNoticed requires what a verification and a restore of the latest backup rely on.
func (w *world) checkAbsencesNoticed(r *backup.Repo, l backup.Listing) {
	for _, a := range w.away {
		t := a.task
		listed := slices.ContainsFunc(l.Damaged, func(d backup.Damaged) bool { return d.Name() == t.Name() })
		if !listed && status.Of(r.CheckNoneLost(w.ctx, "")) != status.Corrupt {
			w.fail("backup %s is missing, and a verification would not notice", t.Name())
		}
		if x, err := r.Find(w.ctx, t.Volume); err == nil && x.Task < t.Task {
			w.fail("backup %s is missing, and %s passes for the latest", t.Name(), x.Name())
		}
	}
}
