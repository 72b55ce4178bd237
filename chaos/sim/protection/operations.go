// This file has the operations on the repository: backup, restore, expiry, sweep and lock renewal.

package protection

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

// manual is the cluster of the tasks that no leader has started.
const manual = "c"

// snapshot is a volume whose pieces are zeros after their first byte.
type snapshot map[uint64]byte

func (s snapshot) ReadAt(p []byte, off int64) (int, error) {
	clear(p)
	for at, v := range s {
		if i := int64(at) - off; i >= 0 && i < int64(len(p)) {
			p[i] = v
		}
	}
	return len(p), nil
}

func (s snapshot) WriteAt(p []byte, off int64) (int, error) {
	s[uint64(off)] = p[0]
	return len(p), nil
}

// backupTask is a backup, as its cluster knows it.
type backupTask struct {
	backup.Index
	data     snapshot
	ended    bool
	reported *backup.Index // the backup, once the current attempt has succeeded
	at       time.Time     // of that report
	expiring bool
	harms    int // that the repository had suffered when it was created

	compared *backup.Index // the last that the checker has read
	files    []string      // that it needs
}

// newTask takes a snapshot. Pieces have few different contents, so that they often return.
func (w *world) newTask() *backupTask {
	t := &backupTask{Volume: "a", VolumeID: 1, SizeBytes: 512, Task: uint64(len(w.tasks) + 1), ClusterUUID: manual, data: snapshot{}}
	t.ID, t.CutUnixNs, t.Rewrite = fmt.Sprint(t.Task), int64(t.Task), w.rng.IntN(20) == 0
	if w.cfg.Vanish || t.Task%3 != 0 { // the others are made before the cluster's upgrade is finished
		t.Order = t.CutUnixNs
	}
	offsets := []uint64{0}
	if w.rng.IntN(3) == 0 {
		t.Volume, t.VolumeID = "b", 2
		if w.large {
			t.SizeBytes, offsets = backup.ChunkBytes+512, []uint64{0, backup.PieceBytes, backup.ChunkBytes}
		}
	}
	for _, off := range offsets {
		t.data[off] = byte(1 + w.rng.IntN(3))
	}
	return w.add(t)
}

func (w *world) add(t *backupTask) *backupTask {
	t.harms = w.harms
	w.tasks, w.byName[t.Name()] = append(w.tasks, t), t
	return t
}

// attempt starts the next attempt of a task. The earlier ones may still be running.
func (w *world) attempt(t *backupTask) *process {
	t.Attempt++
	x := t.Index
	usable := func(base *backup.Index) bool { return base.Task < x.Task && x.Task%4 != 0 }
	return w.start(fmt.Sprintf("backup %s attempt %d", t.Name(), x.Attempt), func(_ *process, r *backup.Repo) error {
		err := w.backUp(r, t, &x, usable)
		if backup.Outside(err) != "" && w.rng.IntN(2) == 0 {
			err = w.backUp(r, t, &x, usable)
		}
		if current := !t.ended && t.Attempt == x.Attempt; current && err == nil {
			t.ended, t.reported, t.at = true, &x, w.storage.Time
			w.reached[fmt.Sprint("backup by attempt ", min(x.Attempt, 2))]++
			w.vouchFor(&x)
			w.check()
		} else if !current && status.Of(err) == status.Fenced {
			w.reached["stale attempt"]++
		}
		return err
	})
}

// backUp writes all data again if it meets damage.
func (w *world) backUp(r *backup.Repo, t *backupTask, x *backup.Index, usable func(base *backup.Index) bool) error {
	err := w.copyChanges(r, t, x, usable)
	if w.excused(err) || w.vanished > 0 && status.Of(err) == status.Corrupt { // a base that was missing keeps its mark
		x.Rewrite = true
		err = w.copyChanges(r, t, x, func(*backup.Index) bool { return false })
	}
	return err
}

func (w *world) copyChanges(r *backup.Repo, t *backupTask, x *backup.Index, usable func(base *backup.Index) bool) error {
	ctx := w.ctx
	older, err := r.Backups(ctx, t.Volume)
	if err != nil {
		return err
	}
	var base *backup.Index
	was, dirty := snapshot{}, backup.Dirty{}
	x.Base = ""
	for _, y := range older {
		if usable(y) {
			base, x.Base, was = y, y.ID, w.byName[y.Name()].data
		}
	}
	if base != nil && base.Damage != "" {
		base, x.Base, was, x.Rewrite = nil, "", snapshot{}, true
		w.reached["backup after damage"]++
	}
	for off, v := range t.data {
		if was[off] != v {
			dirty.Add(off, 1)
		}
	}
	if err := r.Begin(ctx, x); err != nil {
		return err
	}
	if x.Similar = ""; base == nil && x.Order != 0 { // a cluster's volumes are clones of one image
		x.Similar, err = r.JoinFamilies(ctx, x, []string{x.ClusterUUID}, func(*backup.Index) bool {
			w.reached["wait for a relative"]++
			return w.rng.IntN(3) != 0
		})
		if err != nil {
			return err
		} else if x.Similar != "" {
			w.reached["backup beside a relative's"]++
		}
	}
	return r.Create(ctx, x, base, dirty, t.data, func(int64) {})
}

func (w *world) cancel(t *backupTask) *process {
	t.ended = true
	x := t.Index
	return w.start("drop "+t.Name(), func(_ *process, r *backup.Repo) error { return r.Drop(w.ctx, &x) })
}

func (w *world) expire(t *backupTask) *process {
	t.expiring = true
	return w.start("expire "+t.Name(), func(_ *process, r *backup.Repo) error { return r.Expire(w.ctx, t.Name()) })
}

// restore starts a task that must succeed once it has pinned its backup.
func (w *world) restore(t *backupTask) *process {
	task := backup.TaskID{Cluster: manual, ID: uint64(1_000_000 + w.events)}
	w.restoring[task.ID] = true
	return w.start("restore "+t.Name(), func(p *process, r *backup.Repo) error {
		defer delete(w.restoring, task.ID)
		ctx, got := w.ctx, snapshot{}
		x, err := r.Pin(ctx, t.Name(), task)
		if err != nil {
			return err
		}
		if w.chance(2) { // it takes long
			p.frozenUntil = w.turn + 30
			w.interrupt = true
		}
		err = r.RestoreFrom(ctx, x, 0, got, func(int64) {}, func(uint64) error { return nil })
		harmed := w.excused(err) || w.harms > 0 && t.expiring // then the error blames the expiry
		if err != nil && !p.unlucky && !w.attacked && !harmed || err == nil && fmt.Sprint(got) != fmt.Sprint(t.data) {
			w.fail("%s has restored %v instead of %v: %v", p.name, got, t.data, err)
		}
		if !w.listed(t) {
			w.reached["restore of an expired backup"]++
		}
		return errors.Join(err, r.Unpin(ctx, task))
	})
}

func (w *world) sweep() *process {
	return w.start("sweep", func(_ *process, r *backup.Repo) error { return w.sweepWith(r, w.ended) })
}

// ended reports whether a task is known to have ended, without asking a cluster that still runs.
func (w *world) ended(id backup.TaskID) bool {
	switch {
	case id.Cluster != manual:
		return w.sites == nil
	case id.ID > uint64(len(w.tasks)):
		return !w.restoring[id.ID]
	}
	return w.tasks[id.ID-1].ended
}

func (w *world) sweepWith(r *backup.Repo, ended func(backup.TaskID) bool) error {
	s, err := r.Sweep(w.ctx, backup.SweepOptions{
		Ended: func(_ context.Context, id backup.TaskID) (bool, error) { return ended(id), nil },
	})
	if w.reached["freed object"] += s.Freed; s.Doubtful > 0 && !w.attacked && w.vanished == 0 {
		w.fail("a sweep keeps %d packs, although no backup is missing", s.Doubtful)
	}
	if status.Of(err) == status.Corrupt && len(w.away) > 0 {
		w.reached["sweep that meets a missing backup"]++
	} else if status.Of(err) == status.Corrupt && !w.attacked && w.vanished+w.harms == 0 {
		w.fail("a sweep reports damage, although there is none: %v", err)
	}
	if w.sites != nil {
		w.reached["object freed beside policies"] += s.Freed
	}
	return err
}

func (w *world) renew(t *backupTask) *process {
	return w.start("renew "+t.Name(), func(_ *process, r *backup.Repo) error {
		until, err := r.RenewLock(w.ctx, t.reported)
		if err == nil && r.Immutable() && until.Unix() > t.reported.LockedUntilUnix && !w.attacked {
			t.reported.LockedUntilUnix = until.Unix()
			w.reached["renewal"]++
			w.check()
		}
		return err
	})
}
