// This file deletes the objects that no backup needs, while backups and restores are running.

package backup

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// A sweep takes no lock:
//
//  1. It writes the names of the unreferenced objects to a list.
//  2. It waits until each running backup has ended, or says in its entry that it avoids the list. A
//     backup that begins later reads the list before it relies on any object.
//  3. It determines the referenced objects again, and deletes the listed ones that are not.
//
// After step 2, no backup starts to reference a listed name. So step 3 is safe at any later time, for
// as long as the list exists. Only the sweep itself can declare that it has finished, and the list of
// one that was killed stays until an administrator abandons it.

const (
	// keepCondemned is how long a finished sweep's list stays, for requests that were delayed.
	keepCondemned = 7 * 24 * time.Hour
	sweepPoll     = time.Second
)

// SweepOptions connect a sweep with its caller. Each may be nil.
type SweepOptions struct {
	// Ended reports whether a task is known to have ended. Its entries and pins are then removed.
	Ended func(context.Context, TaskID) (bool, error)
	// Waiting is called repeatedly with the incomplete backups that the sweep waits for. An error ends
	// the sweep. An interrupted backup holds it up until it is resumed or dropped.
	Waiting func([]*Index) error
	// Step is called whenever the sweep makes progress, never concurrently.
	Step func()

	exclusive bool // the caller holds the lock on the repository, so only tasks can be running
}

func (o SweepOptions) ended(ctx context.Context, task TaskID) (bool, error) {
	if o.Ended == nil || task.ID == 0 {
		return false, nil
	}
	return o.Ended(ctx, task)
}

// Swept is the result of a sweep.
type Swept struct {
	Freed  int      // objects that were deleted
	Locked int      // unreferenced objects that are still immutable
	Pinned []string // expired backups whose data stays, because they are being restored
}

type sweepRun struct {
	r *Repo
	SweepOptions
	Swept
	mu sync.Mutex // guards Swept, Step and the marks while lists are read or objects deleted
}

// Sweep deletes the objects that no backup needs. It requires format 3. It deletes nothing while an
// index is damaged or has been renamed.
func (r *Repo) Sweep(ctx context.Context, o SweepOptions) (Swept, error) {
	if err := r.needCurrentFormat("free space while backups are running"); err != nil {
		return Swept{}, err
	}
	s := &sweepRun{r: r, SweepOptions: o}
	if err := s.removeAbandoned(ctx); err != nil {
		return s.Swept, err
	}
	names, err := s.unreferenced(ctx)
	for err == nil && len(names) > 0 {
		var done int
		done, err = s.sweepSome(ctx, names)
		names = names[done:]
	}
	return s.Swept, err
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
// attempts, sweeps and probes.
func (s *sweepRun) removeAbandoned(ctx context.Context) error {
	r := s.r
	if _, err := s.running(ctx); err != nil {
		return err
	}
	all, err := r.indexFiles(ctx, "")
	for _, a := range all {
		if err == nil {
			err = r.removeOutranked(ctx, a)
		}
	}
	if err != nil {
		return err
	}
	sweeps, err := r.sweeps(ctx)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(sweeps)) {
		if f := sweeps[name]; f.finished != "" && r.now().Sub(time.Unix(f.finishedAt, 0)) > keepCondemned {
			err := r.remove(ctx, condemnedDir+name)
			if err == nil {
				err = r.remove(ctx, f.finished)
			}
			if err != nil && !errors.Is(err, ErrLocked) {
				return err
			}
		}
		if err := r.removeAbandoned(ctx, name, sweeps[name]); err != nil {
			return err
		}
	}
	return r.removeProbes(ctx)
}

// running returns the incomplete backups, after dropping those whose task has ended.
func (s *sweepRun) running(ctx context.Context) (xs []*Index, err error) {
	l, err := s.r.scan(ctx, "", func(f indexFile) bool { return f.state == stateRunning })
	if err == nil && len(l.Damaged) > 0 {
		err = errUndetermined(s.r.errDamaged(l.Damaged[0]))
	}
	if err != nil {
		return nil, err
	}
	for _, x := range l.Running {
		ended, err := s.ended(ctx, TaskID{x.ClusterUUID, x.Task})
		if err == nil && ended {
			err = s.r.Drop(ctx, x)
		}
		if err != nil {
			return nil, err
		}
		xs = append(xs, x) // a later attempt may have taken its place: the next call tells
	}
	return xs, nil
}

// unreferenced returns the sorted names of the objects that nothing references.
func (s *sweepRun) unreferenced(ctx context.Context) ([]string, error) {
	all := objectSet{}
	err := s.r.listNames(ctx, dataDir, func(path string) error {
		if dataPath.MatchString(path) && objectPath(path[len(dataDir)+3:]) == path {
			s.progress(func() { all[objectKey(path[len(dataDir)+3:])] = struct{}{} })
		}
		return nil
	})
	if err == nil && !s.exclusive { // the objects of a conversion must not be among them
		err = s.r.checkNotConverting(ctx)
	}
	if err == nil {
		err = s.keepReferenced(ctx, all)
	}
	return all.sorted(), err
}

// objectSet is a set of object names, which takes about 50 MiB for each TiB of pieces.
type objectSet map[[32]byte]struct{}

func objectKey(name string) (k [32]byte) {
	if len(name) == hex.EncodedLen(len(k)) {
		_, _ = hex.Decode(k[:], []byte(name)) // no object has an invalid name
	}
	return k
}

func (o objectSet) sorted() (names []string) {
	for k := range o {
		names = append(names, hex.EncodeToString(k[:]))
	}
	slices.Sort(names)
	return names
}

func errUndetermined(err error) error {
	return fmt.Errorf("no data was deleted, because the objects still in use cannot be determined: %w", err)
}

func (r *Repo) errDamaged(d Damaged) error {
	return status.Errorf(status.Corrupt, "%w; delete that backup with `cairn backup rm %s %s`", d.Err, ids.ShellWord(r.b.String()), d.Name())
}

// keepReferenced takes the objects that are in use out of doomed. The order of reading matters: a
// backup moves from its entry to its index, and from there to a pin.
func (s *sweepRun) keepReferenced(ctx context.Context, doomed objectSet) error {
	l, err := s.r.everyIndex(ctx)
	if err != nil {
		return errUndetermined(err)
	}
	pinned, err := s.r.pinned(ctx, s.SweepOptions)
	if err != nil {
		return errUndetermined(err)
	}
	s.Pinned = nil
	for _, x := range pinned {
		if !slices.ContainsFunc(l.all(), func(y *Index) bool { return y.Name() == x.Name() }) && !slices.Contains(s.Pinned, x.Name()) {
			s.Pinned = append(s.Pinned, x.Name())
		}
	}
	earlier, err := s.r.readEarlier(ctx, l)
	if err != nil {
		return errUndetermined(err)
	}
	read := objectSet{}
	for _, x := range slices.Concat(l.all(), earlier, pinned) {
		err := s.keepObjectsOf(ctx, x, doomed, read)
		if status.Of(err) == status.Corrupt { // unless it is incomplete, or has expired and was swept meanwhile
			if a, lerr := s.r.attemptsOf(ctx, x.Volume, x.ID); lerr == nil && a.top() != x.file(stateComplete) {
				continue
			}
		}
		if err != nil {
			return errUndetermined(err)
		}
	}
	return nil
}

// readEarlier reads the earlier attempts at incomplete backups, whose work may yet be taken over.
func (r *Repo) readEarlier(ctx context.Context, l Listing) (xs []*Index, err error) {
	for _, f := range l.earlier {
		switch x, err := r.getIndex(ctx, f.path()); status.Of(err) {
		case status.OK:
			xs = append(xs, x)
		case status.NotFound, status.Corrupt:
		default:
			return nil, err
		}
	}
	return xs, nil
}

// keepObjectsOf takes a backup's objects out of doomed. It skips the lists in read, and adds to them.
// A damaged list does not keep it from reading the others.
func (s *sweepRun) keepObjectsOf(ctx context.Context, x *Index, doomed, read objectSet) (damage error) {
	g := s.r.newGroup(ctx)
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		list := objectKey(x.Chunks[c])
		s.mu.Lock()
		_, known := read[list]
		s.mu.Unlock()
		if known {
			continue
		}
		g.Start(func(ctx context.Context) error {
			names, err := s.r.list(ctx, x, c)
			if err != nil && status.Of(err) != status.Corrupt {
				return err
			}
			s.progress(func() {
				if damage = cmp.Or(damage, err); err == nil {
					read[list] = struct{}{}
				}
				for _, n := range append(names, x.Chunks[c]) {
					delete(doomed, objectKey(n))
				}
			})
			return nil
		})
	}
	err := g.Wait()
	return cmp.Or(err, damage)
}

// sweepSome runs the three steps for as many of the names as one list takes, and returns their number.
func (s *sweepRun) sweepSome(ctx context.Context, names []string) (done int, err error) {
	r := s.r
	sweep, names, err := r.condemn(ctx, names)
	if err != nil {
		return 0, err
	}
	if err := s.awaitBackups(ctx, sweep); err != nil { // nothing was deleted, and the next try writes a new list
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockRefresh)
		defer cancel()
		_ = r.remove(ctx, condemnedDir+sweep) // otherwise it stays, like that of a killed sweep
		return 0, err
	}
	defer func() { // also after a failure: this process will delete no more
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockRefresh)
		defer cancel()
		err = cmp.Or(err, r.putEmpty(ctx, fmt.Sprintf("%s%s.finished-%d", condemnedDir, sweep, max(0, r.now().Unix()))))
	}()
	doomed := objectSet{}
	for _, n := range names {
		doomed[objectKey(n)] = struct{}{}
	}
	if err := s.keepReferenced(ctx, doomed); err != nil {
		return 0, err
	}
	return len(names), s.deleteObjects(ctx, doomed.sorted())
}

// awaitBackups waits for the backups that were running when the list was written.
func (s *sweepRun) awaitBackups(ctx context.Context, sweep string) error {
	var awaited []*Index
	for first := true; ; first = false {
		running, err := s.running(ctx)
		if err != nil {
			return err
		}
		awaited = slices.DeleteFunc(running, func(x *Index) bool {
			later := !first && !slices.ContainsFunc(awaited, func(y *Index) bool { return y.Name() == x.Name() })
			return later || slices.Contains(x.Avoids, sweep) || s.exclusive && x.Task == 0
		})
		if len(awaited) == 0 {
			return nil
		}
		if s.Waiting != nil {
			err = s.Waiting(awaited)
		}
		if err != nil {
			return err
		}
		if err := s.r.pause(ctx, sweepPoll); err != nil {
			return fmt.Errorf("stopped waiting for backup %s: %w", strings.Join(namesOf(awaited), ", "), err)
		}
	}
}

func namesOf(xs []*Index) (names []string) {
	for _, x := range xs {
		names = append(names, x.Name())
	}
	return names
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

func (s *sweepRun) deleteObjects(ctx context.Context, names []string) error {
	g := s.r.newGroup(ctx)
	for _, n := range names {
		g.Start(func(ctx context.Context) error {
			switch err := s.r.remove(ctx, objectPath(n)); {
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
