// This file deletes the objects of formats 1 to 3 that no backup needs.

package backup

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// A sweep of format 3 takes no lock:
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

func (s *sweepRun) sweepCondemned(ctx context.Context) error {
	names, err := s.unreferenced(ctx)
	for err == nil && len(names) > 0 {
		var done int
		done, err = s.sweepSome(ctx, names)
		names = names[done:]
	}
	return err
}

// deleteUnreferenced is a sweep while no backup can begin to use a loose object.
func (s *sweepRun) deleteUnreferenced(ctx context.Context) error {
	names, err := s.unreferenced(ctx)
	if err != nil {
		return err
	}
	return s.deleteObjects(ctx, names)
}

func (s *sweepRun) deleteObjects(ctx context.Context, names []string) error {
	for i, name := range names {
		names[i] = objectPath(name)
	}
	return s.deleteFiles(ctx, names)
}

// unreferenced returns the sorted names of the objects that nothing references, and notes the missing ones.
func (s *sweepRun) unreferenced(ctx context.Context) ([]string, error) {
	list := func(each func(key [32]byte)) error {
		return s.listData(ctx, func(path string) {
			if dataPath.MatchString(path) && objectPath(path[len(dataDir)+3:]) == path {
				each(objectKey(path[len(dataDir)+3:]))
			}
		})
	}
	s.listed, s.absent = objectSet{}, objectSet{}
	defer func() { s.listed, s.absent = nil, nil }()
	if err := list(func(key [32]byte) { s.listed[key] = struct{}{} }); err != nil {
		return nil, err
	}
	unused := maps.Clone(s.listed)
	err := s.keepReferenced(ctx, unused)
	if len(s.absent) > 0 { // most were written after the listing
		if listErr := list(func(key [32]byte) { delete(s.absent, key) }); listErr != nil {
			return nil, cmp.Or(err, listErr)
		}
	}
	for _, name := range s.absent.sorted() {
		_ = s.found.addMissing(objectPath(name)) // the sweep goes on
	}
	return unused.sorted(), err
}

// objectSet is a set of object names, which takes about 50 MiB for each TiB of pieces.
type objectSet map[[32]byte]struct{}

func (o objectSet) sorted() (names []string) {
	for k := range o {
		names = append(names, hex.EncodeToString(k[:]))
	}
	slices.Sort(names)
	return names
}

// keepReferenced takes the objects that are in use out of doomed. The order of reading matters: a
// backup moves from its entry to its index, and from there to a pin.
func (s *sweepRun) keepReferenced(ctx context.Context, doomed objectSet) (damage error) {
	l, err := s.r.everyIndex(ctx, func(x *Index) {
		if s.alive(); x.packed() {
			x.Chunks = nil
		}
	})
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
	earlier, err := s.r.readEarlier(ctx, &l)
	if err != nil {
		return errUndetermined(err)
	}
	read := objectSet{}
	for _, x := range slices.DeleteFunc(slices.Concat(l.all(), earlier, pinned), (*Index).packed) {
		err := s.keepObjectsOf(ctx, x, doomed, read)
		if status.Of(err) == status.Corrupt { // unless it is incomplete, or has expired and was swept meanwhile
			if a, lerr := s.r.attemptsOf(ctx, x.Volume, x.ID); lerr == nil && a.top() != x.file(stateComplete) {
				continue
			}
			damage = cmp.Or(damage, errUndetermined(s.r.errDamaged(Damaged{x.Volume, x.ID, err})))
		} else if err != nil {
			return errUndetermined(err)
		}
	}
	return damage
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
			pieces, err := s.found.pieces(ctx, x, c)
			if err != nil && status.Of(err) != status.Corrupt {
				return err
			}
			s.progress(func() {
				if damage = cmp.Or(damage, err); err == nil {
					read[list] = struct{}{}
				}
				for _, p := range append(pieces, x.list(c)) {
					key := objectKey(p.name)
					delete(doomed, key)
					if _, listed := s.listed[key]; !listed && s.absent != nil {
						s.absent[key] = struct{}{}
					}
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
