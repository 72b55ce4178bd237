// This file checks the simulated repository after each change.

package backup

import (
	"fmt"
	"slices"
)

// observer opens the repository for requests that no other process can interrupt.
func (w *world) observer() *Repo {
	r, err := w.open(w.storage.direct())
	w.must(err)
	return r
}

func (w *world) isLocked(t *simTask) bool {
	return t.reported != nil && t.reported.LockedUntilUnix > w.storage.now.Unix()
}

func (w *world) check() {
	if w.attacked {
		w.checkAfterAttack()
		return
	}
	r := w.observer()
	l, err := r.List(w.t.Context(), "")
	if w.must(err); len(l.Damaged) > 0 {
		w.fail("%v", l.Damaged[0].Err)
	}
	for _, x := range l.Complete {
		w.checkContent(r, x)
	}
	for _, t := range w.tasks {
		if t.reported == nil || t.expiring && !w.isLocked(t) {
			continue
		}
		if !t.expiring && !slices.ContainsFunc(l.Complete, func(x *Index) bool { return x.Task == t.Task }) {
			w.fail("backup %s was reported as complete, and is not listed", t.Name())
		}
		if r.Immutable() {
			w.checkLocks(r, t.reported)
		}
	}
}

// objectsOf returns the paths of a backup's lists and pieces.
func (w *world) objectsOf(r *Repo, x *Index) (paths []string) {
	for _, list := range x.Chunks {
		paths = append(paths, objectPath(list))
	}
	w.must(r.eachPiece(w.t.Context(), x, 0, func(_ uint64, name string) error {
		paths = append(paths, objectPath(name))
		return nil
	}))
	return paths
}

// checkContent fails unless a backup equals its snapshot. It reads each piece only once.
func (w *world) checkContent(r *Repo, x *Index) {
	got := snapshot{}
	w.must(r.eachPiece(w.t.Context(), x, 0, func(off uint64, name string) error {
		if _, known := w.pieces[name]; !known || len(w.storage.objects[objectPath(name)]) == 0 {
			data, err := r.object(w.t.Context(), name, nil)
			if err != nil {
				return fmt.Errorf("backup %s is listed, but %w", x.Name(), err)
			}
			if w.pieces[name] = data[0]; r.nameOf(data) != name {
				w.reached["salted name"]++
			}
		}
		got[off] = w.pieces[name]
		return nil
	}))
	if want := w.tasks[x.Task-1].data; fmt.Sprint(got) != fmt.Sprint(want) {
		w.fail("backup %s holds %v instead of %v", x.Name(), got, want)
	}
}

// checkLocks fails unless everything that a backup needs is locked until its date, which must follow
// from the storage's clock.
func (w *world) checkLocks(r *Repo, x *Index) {
	if now := w.storage.now; x.LockedUntilUnix == 0 || x.LockedUntilUnix > now.Add(simLock*4/3).Unix() {
		w.fail("at %d, backup %s is locked until %d", now.Unix(), x.Name(), x.LockedUntilUnix)
	}
	for _, path := range append(w.objectsOf(r, x), formatName, r.stored(x.file(stateComplete).path())) {
		if !slices.ContainsFunc(w.storage.objects[path], func(v *storedVersion) bool { return v.until.Unix() >= x.LockedUntilUnix }) {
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
		x, err := r.Find(w.t.Context(), t.Name())
		w.must(err)
		got := snapshot{}
		if w.must(r.Restore(w.t.Context(), x, nil, got, func(int64) {})); fmt.Sprint(got) != fmt.Sprint(t.data) {
			w.fail("after an attack, backup %s holds %v instead of %v", x.Name(), got, t.data)
		}
		w.reached["restore after an attack"]++
	}
}
