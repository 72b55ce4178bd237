// This file removes backups.

package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Expire deletes the index of the backup VOLUME@ID: complete, incomplete, damaged or missing. It needs no
// lock, and leaves the backup's objects to Sweep. It fails with ErrLocked while the backup is
// immutable.
func (r *Repo) Expire(ctx context.Context, name string) error {
	a, err := r.removable(ctx, name)
	if err != nil {
		return err
	}
	return r.expire(ctx, a)
}

// removable returns the files of a backup that exists and is not immutable.
func (r *Repo) removable(ctx context.Context, name string) (attempts, error) {
	volume, id := ids.ParseName(name)
	a, err := r.attemptsOf(ctx, volume, id)
	missing := false
	if err == nil {
		missing, err = r.isMissing(ctx, volume, id, a)
	}
	switch {
	case err != nil:
		return nil, err
	case missing:
		return a.withIndex(volume, id), nil
	case len(r.counted(a)) == 0:
		return nil, status.Errorf(status.NotFound, "%s has no backup %s, so nothing was deleted: list backups with `cairn backup ls %s`; to finish an "+
			"interrupted deletion, name only those that are left, if any", r.b, name, ids.ShellWord(r.b.String()))
	case r.Immutable() && a.top().state == stateComplete:
		err = r.checkUnlocked(ctx, a.top().path(), "backup "+name)
	}
	return a, err
}

func (r *Repo) expire(ctx context.Context, a attempts) error {
	top := a.top()
	if r.Format() < attemptFormat && len(a) > 1 {
		// A backup that was killed at its very end has two files. Only the entry is removed, so that
		// cleaning up keeps the backup.
		return r.remove(ctx, a[len(a)-1].path())
	}
	if err := r.removeReceipts(ctx, top); err != nil {
		return err
	}
	dropped := indexFile{top.volume, top.id, top.attempt, stateDropped}
	if alone := len(a) == 1 && top.attempt == 1 && top.state == stateComplete; !alone && r.Format() >= attemptFormat {
		return r.markDropped(ctx, dropped, a)
	}
	err := r.recordDeletion(ctx, top)
	if isFull(err) { // a full disk refuses a new directory
		if err = r.markDropped(ctx, dropped, a); !isFull(err) {
			return err
		}
		err = nil // the storage refuses every write: Abandon frees the packs
	}
	if err != nil {
		return err
	}
	return r.remove(ctx, top.path())
}

// Remove deletes the named backups (VOLUME@ID: complete, incomplete or damaged) and then all objects
// that no remaining backup and no running restore needs. With no names it only deletes such objects.
// Before format 4, it fails while any other backup is incomplete, unless a task is making it. The caller must hold
// the lock on the whole repository.
func (r *Repo) Remove(ctx context.Context, names []string) (done Swept, err error) {
	running, err := r.Running(ctx, "")
	if err != nil {
		return done, err
	}
	for _, x := range running {
		if !slices.Contains(names, x.Name()) && !x.packed() && (x.Task == 0 || r.Format() < attemptFormat) {
			return done, status.Errorf(status.Conflict, "backup %s is incomplete: resume it with `cairn backup create %[2]s %[3]s`, or delete it with `cairn "+
				"backup rm %[3]s %[1]s`", x.Name(), x.Volume, ids.ShellWord(r.b.String()))
		}
	}
	var gone []attempts
	for _, n := range names {
		a, err := r.removable(ctx, n)
		if err != nil {
			return done, err
		}
		gone = append(gone, a)
	}
	var tags []string
	for _, a := range gone {
		if err := r.expire(ctx, a); err != nil {
			return done, err
		}
		tags = append(tags, r.tagOf(a.top()))
	}
	if done, err = r.freeSpace(ctx, tags...); err != nil && len(gone) > 0 {
		err = fmt.Errorf("the backups are deleted, but not all their space is freed: %w", err)
	}
	return done, err
}

// removePatience is how long a command waits for the backups of tasks to take note of its sweep.
const removePatience = time.Minute

// freeSpace deletes the objects that nothing references. The caller must hold the lock on the whole
// repository, and has deleted the backups with the given tags.
func (r *Repo) freeSpace(ctx context.Context, deleted ...string) (Swept, error) {
	var waited time.Duration
	return r.sweep(ctx, SweepOptions{exclusive: true, deleted: deleted, Waiting: func(xs []*Index) error {
		if waited += sweepPoll; waited < removePatience {
			return nil
		}
		return status.Errorf(status.Held, "task %d has not finished backup %s: run `cairn backup rm %[3]s` when it has; if that task no longer exists, run "+
			"`cairn backup rm %[3]s %[2]s`", xs[0].Task, xs[0].Name(), ids.ShellWord(r.b.String()))
	}})
}
