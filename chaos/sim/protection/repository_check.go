// This file checks that every listed backup equals its snapshot, that a reported backup stays until it
// expires, and that a locked one survives everything that the credentials can do.

package protection

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
)

// observer opens the repository for requests that no other process can interrupt.
func (w *world) observer() *backup.Repo {
	r, err := w.open(w.storage.Direct())
	w.must(err)
	return r
}

func (w *world) isLocked(t *backupTask) bool {
	return t.reported != nil && t.reported.LockedUntilUnix > w.storage.Time.Unix()
}

func (w *world) checkChanges() {
	if w.changed {
		w.check()
	}
}

func (w *world) hasBackup(name string) bool {
	w.checkChanges()
	return w.complete[name]
}

func (w *world) check() {
	if w.changed = false; w.violation != nil {
		return
	}
	if w.attacked {
		w.checkAfterAttack()
		return
	}
	r := w.observer()
	l, err := r.List(w.ctx, "")
	w.must(err)
	for _, d := range l.Damaged {
		if !w.isAway(d.Name()) && !w.givenUp[d.Name()] {
			w.fail("%v", d.Err)
		}
	}
	w.checkAbsencesNoticed(r, l)
	w.complete = map[string]bool{}
	for _, x := range l.Complete {
		w.complete[x.Name()] = true
		w.checkContent(r, x)
		if x.Damage != "" && w.harms+w.vanished == 0 {
			w.fail("backup %s is shown as damaged, although no object was harmed: %s", x.Name(), x.Damage)
		}
	}
	for _, t := range w.tasks {
		if t.reported == nil || t.expiring && !w.isLocked(t) {
			continue
		}
		if !t.expiring && !w.complete[t.Name()] && !w.isAway(t.Name()) {
			w.fail("backup %s was reported as complete, and is not listed", t.Name())
		}
		if r.Immutable() {
			w.checkLocks(r, t.reported)
		}
	}
}

// checkContent fails unless a backup equals its snapshot, and all its objects exist.
func (w *world) checkContent(r *backup.Repo, x *backup.Index) {
	for _, path := range w.compare(r, x) {
		if _, exists := w.storage.Keeps(path); !exists && !w.harmed[path] {
			w.fail("backup %s is listed, but %s is missing", x.Name(), path)
		}
	}
}

// compare compares a backup with its snapshot, and returns the files that it needs. Objects are named
// by their content, so it does not read them again.
func (w *world) compare(r *backup.Repo, x *backup.Index) []string {
	t := w.byName[x.Name()]
	if t.compared != nil && t.compared.Attempt == x.Attempt && maps.Equal(t.compared.Chunks, x.Chunks) {
		return t.files
	}
	files, pieces, err := r.Files(w.ctx, x)
	if w.excused(err) {
		return nil
	} else if err != nil {
		w.fail("backup %s is listed, but %v", x.Name(), err)
	}
	got := snapshot{}
	for _, off := range slices.Sorted(maps.Keys(pieces)) {
		name := pieces[off]
		if _, known := w.pieces[name]; !known {
			data, err := r.ReadPiece(w.ctx, name)
			if w.excused(err) {
				return files
			}
			w.must(err)
			w.pieces[name] = data[0]
		}
		got[off] = w.pieces[name]
	}
	if !maps.Equal(got, t.data) {
		w.fail("backup %s holds %v instead of %v", x.Name(), got, t.data)
	}
	t.compared, t.files = x, files
	return files
}

// checkLocks fails unless everything that a backup needs is locked until its date, which must follow
// from the storage's clock.
func (w *world) checkLocks(r *backup.Repo, x *backup.Index) {
	if now := w.storage.Time; x.LockedUntilUnix == 0 || x.LockedUntilUnix > now.Add(w.lock*4/3).Unix() {
		w.fail("at %d, backup %s is locked until %d", now.Unix(), x.Name(), x.LockedUntilUnix)
	}
	for _, path := range w.compare(r, x) {
		if until, _ := w.storage.Keeps(path); until.Unix() < x.LockedUntilUnix {
			w.fail("%s is not locked for as long as backup %s", path, x.Name())
		}
	}
}

// checkAfterAttack restores the backups that are still locked, as they were listed when they were made.
func (w *world) checkAfterAttack() {
	for _, t := range w.tasks {
		if !w.isLocked(t) || t.expiring {
			continue
		}
		r, err := w.observer().AsOf(t.at)
		w.must(err)
		x, err := r.Find(w.ctx, t.Name())
		w.must(err)
		got := snapshot{}
		if w.must(r.Restore(w.ctx, x, nil, got, func(int64) {})); fmt.Sprint(got) != fmt.Sprint(t.data) {
			w.fail("after an attack, backup %s holds %v instead of %v", x.Name(), got, t.data)
		}
		w.reached["restore after an attack"]++
	}
}
