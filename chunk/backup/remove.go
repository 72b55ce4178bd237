// This file removes backups.

package backup

import (
	"context"
	"fmt"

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
	case !a.counts():
		return nil, status.Errorf(status.NotFound, "%s has no backup %s, so nothing was deleted: list backups with `cairn backup ls %s`; to finish an "+
			"interrupted deletion, name only those that are left, if any", r.b, name, ids.ShellWord(r.b.String()))
	case r.Immutable() && a.top().state == stateComplete:
		err = r.checkUnlocked(ctx, a.top().path(), "backup "+name)
	}
	return a, err
}

func (r *Repo) expire(ctx context.Context, a attempts) error {
	top := a.top()
	if err := r.removeReceipts(ctx, top); err != nil {
		return err
	}
	dropped := indexFile{top.volume, top.id, top.attempt, stateDropped}
	if alone := len(a) == 1 && top.attempt == 1 && top.state == stateComplete; !alone {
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
// The caller must hold the lock on the whole repository.
func (r *Repo) Remove(ctx context.Context, names []string) (done Swept, err error) {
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

// freeSpace deletes the objects that nothing references. The caller must hold the lock on the whole
// repository, and has deleted the backups with the given tags.
func (r *Repo) freeSpace(ctx context.Context, deleted ...string) (Swept, error) {
	return r.sweep(ctx, SweepOptions{exclusive: true, deleted: deleted})
}
