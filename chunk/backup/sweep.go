// This file deletes the objects that no backup needs, while backups and restores are running.

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// SweepOptions connect a sweep with its caller. Each may be nil.
type SweepOptions struct {
	// Ended reports whether a task is known to have ended. Its entries and pins are then removed.
	Ended func(context.Context, TaskID) (bool, error)
	// Step is called whenever the sweep makes progress, never concurrently.
	Step func()

	exclusive bool       // the caller holds the lock on the repository, so only tasks can be running
	deleted   []string   // the tags of deleted backups, which may have no record
	inventory *inventory // if there is no room to write it
}

func (o SweepOptions) ended(ctx context.Context, task TaskID) (bool, error) {
	if o.Ended == nil || task.ID == 0 {
		return false, nil
	}
	return o.Ended(ctx, task)
}

// Swept is the result of a sweep.
type Swept struct {
	Freed    int      // objects that were deleted
	Locked   int      // unreferenced objects that are still immutable
	Doubtful int      // unreferenced objects that stay, because a backup without an order may be missing
	Pinned   []string // expired backups whose data stays, because they are being restored
	// UntilUpgrade counts the unreferenced objects that stay for as long as the repository has format 3.
	UntilUpgrade int
	// Incomplete names the backups that an earlier release may still be making. They keep all loose objects.
	Incomplete []string
}

type sweepRun struct {
	r *Repo
	SweepOptions
	Swept
	found *Damage
	mu    sync.Mutex // guards Swept, Step and the marks while lists are read or objects deleted
}

// Sweep deletes the objects that no backup needs. It marks the backups that lack one. It requires
// format 3 or 4, and deletes nothing while an index is damaged, missing or renamed.
func (r *Repo) Sweep(ctx context.Context, o SweepOptions) (Swept, error) {
	if err := r.needAttemptFormat("free space while backups are running"); err != nil {
		return Swept{}, err
	}
	return r.sweep(ctx, o)
}

func (r *Repo) sweep(ctx context.Context, o SweepOptions) (_ Swept, err error) {
	s := &sweepRun{r: r, SweepOptions: o, found: r.newDamage()}
	if err = s.removeAbandoned(ctx); err == nil {
		err = s.sweepPacks(ctx)
	}
	if err = cmp.Or(err, s.found.record(ctx, nil, s.alive)); err == nil {
		err = r.removeMarks(ctx)
	}
	return s.Swept, err
}

func (s *sweepRun) alive() { s.progress(func() {}) }

// listData calls each for the files that may hold pieces.
func (s *sweepRun) listData(ctx context.Context, each func(path string)) error {
	err := s.r.listNames(ctx, dataDir, func(path string) error { s.progress(func() { each(path) }); return nil })
	if err == nil && !s.exclusive { // the objects of a conversion must not be among them
		err = s.r.checkNotConverting(ctx)
	}
	return err
}

// progress runs f, which may change the sweep's state, and tells the caller.
func (s *sweepRun) progress(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f(); s.Step != nil {
		s.Step()
	}
}

// removeAbandoned drops the backups of tasks that have ended, and removes the files of earlier
// attempts, the probes, and the outlines and family files of volumes without backups.
func (s *sweepRun) removeAbandoned(ctx context.Context) error {
	r := s.r
	if err := s.dropEnded(ctx); err != nil {
		return err
	}
	outlines, err := r.names(ctx, outlineDir, outlinePath().MatchString)
	members, membersErr := r.names(ctx, familyDir, memberPath().MatchString) // before the entries, which precede them
	if err = cmp.Or(err, membersErr); err != nil {
		return err
	}
	all, err := r.indexFiles(ctx, "")
	backedUp := map[string]bool{}
	for _, a := range all {
		if backedUp[a.top().volume] = backedUp[a.top().volume] || a.counts(); err == nil {
			err = r.removeOutranked(ctx, a)
		}
	}
	for _, path := range append(outlines, members...) {
		m, _ := parseMember(path)
		if err == nil && !backedUp[cmp.Or(m.volume, path[len(outlineDir):])] {
			s.alive()
			err = r.remove(ctx, path)
		}
	}
	if err != nil {
		return err
	}
	return r.removeProbes(ctx)
}

// dropEnded drops the incomplete backups whose task has ended.
func (s *sweepRun) dropEnded(ctx context.Context) error {
	l, err := s.r.scan(ctx, "", func(f indexFile) bool { return f.state == stateRunning })
	if err != nil {
		return err
	}
	if len(l.Damaged) > 0 {
		return errUndetermined(s.r.errDamaged(l.Damaged[0]))
	}
	for _, x := range l.Running {
		ended, err := s.ended(ctx, TaskID{x.ClusterUUID, x.Task})
		if err == nil && ended {
			err = s.r.Drop(ctx, x)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func errUndetermined(err error) error {
	return fmt.Errorf("no data was deleted, because the objects still in use cannot be determined: %w", err)
}

func (r *Repo) errDamaged(d Damaged) error {
	return status.Errorf(status.Corrupt, "%w; or give that backup up with `cairn backup rm %s %s`", d.Err, ids.ShellWord(r.b.String()), ids.ShellWord(d.Name()))
}

// readEarlier reads the earlier attempts at incomplete backups, whose work may yet be taken over.
func (r *Repo) readEarlier(ctx context.Context, l *Listing) (xs []*Index, err error) {
	for _, f := range l.earlier {
		switch x, err := r.getIndex(ctx, f.path()); status.Of(err) {
		case status.OK:
			xs = append(xs, x)
		case status.NotFound:
			l.vanished = true
		case status.Corrupt:
		default:
			return nil, err
		}
	}
	return xs, nil
}

// pause waits for d, or until ctx ends.
func (r *Repo) pause(ctx context.Context, d time.Duration) error {
	if r.sim == nil {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (s *sweepRun) deleteFiles(ctx context.Context, paths []string) error {
	g := copier.NewGroup(ctx, s.r.depth(listWorkers))
	for _, path := range paths {
		g.Start(func(ctx context.Context) error {
			switch err := s.r.remove(ctx, path); {
			case errors.Is(err, ErrLocked):
				s.progress(func() { s.Locked++ })
			case err != nil:
				return err
			default:
				s.progress(func() { s.Freed++ })
			}
			return nil
		})
	}
	return g.Wait()
}
