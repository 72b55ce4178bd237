// This file loses and damages objects, and verifies the repository. After a verification, every backup
// that is shown as good must restore correctly, and so must every later one that builds on it.

package protection

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

// decay is what the storage has done to objects.
type decay struct {
	harms   int
	harmed  map[string]bool // by name in the storage
	vouched map[string]bool // the backups that were verified since the last harm, or build on one
}

// harm deletes an object, shortens it, or flips one of its bits.
func (w *world) harm() {
	names, b := w.storage.Names(dataDir), w.storage.Direct()
	if len(names) == 0 {
		return
	}
	name := names[w.rng.IntN(len(names))]
	data, err := b.Get(w.ctx, name)
	switch w.must(err); {
	case len(data) == 0 || w.rng.IntN(3) == 0:
		err = b.Remove(w.ctx, name)
	case w.rng.IntN(3) == 0:
		err = b.Put(w.ctx, name, data[:w.rng.IntN(len(data))])
	default:
		data[w.rng.IntN(len(data))] ^= 1 << w.rng.IntN(8)
		err = b.Put(w.ctx, name, data)
	}
	w.must(err)
	w.note("fault", "damage", name)
	w.harms, w.harmed[name] = w.harms+1, true
	clear(w.vouched)
}

// excused reports whether harm can explain an error.
func (w *world) excused(err error) bool { return w.harms > 0 && status.Of(err) == status.Corrupt }

func (w *world) verify() *process {
	return w.start("verify", func(p *process, r *backup.Repo) error { return w.verifyWith(p, r, "") })
}

// verifyWith verifies the backups of a volume, or of all volumes.
func (w *world) verifyWith(p *process, r *backup.Repo, volume string) error {
	harms := w.harms
	xs, err := r.Backups(w.ctx, volume)
	if err != nil {
		return err
	}
	bad, _, err := r.Verify(w.ctx, xs, func(int64) {})
	if err != nil || p.unlucky || harms != w.harms {
		return err
	}
	w.reached["damage found by a verification"] += len(bad)
	for _, x := range xs {
		if now, err := w.observer().Find(w.ctx, x.Name()); err == nil && now.Attempt == x.Attempt && w.byName[x.Name()].reported != nil {
			w.vouched[x.Name()] = true
		}
	}
	w.checkVouched()
	return nil
}

// vouchFor checks a backup that was just reported, if its base was verified.
func (w *world) vouchFor(x *backup.Index) {
	if w.byName[x.Name()].harms != w.harms { // its own objects may have been harmed, and no verification reads those yet
		return
	}
	if w.vouched[x.Volume+"@"+x.Base] {
		w.vouched[x.Name()] = true
		w.reached["backup on a verified base"]++
		w.checkVouched()
	}
}

func (w *world) checkVouched() {
	for _, name := range slices.Sorted(maps.Keys(w.vouched)) {
		if x, err := w.observer().Find(w.ctx, name); err == nil && x.Damage == "" {
			w.checkRestores(name, "the repository")
		}
	}
}

// checkRestores fails unless a backup can be restored, or no longer exists.
func (w *world) checkRestores(name, shownBy string) {
	r, got := w.observer(), snapshot{}
	x, err := r.Find(w.ctx, name)
	if status.Of(err) == status.NotFound {
		return
	}
	w.must(err)
	if err := r.Restore(w.ctx, x, nil, got, func(int64) {}); err != nil || !maps.Equal(got, w.byName[name].data) {
		w.fail("after a verification %s shows backup %s as good, but it restores %v instead of %v: %v", shownBy, name, got, w.byName[name].data, err)
	}
}
