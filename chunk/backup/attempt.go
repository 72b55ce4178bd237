// This file names the index files of a backup, decides which of them counts, and begins and drops
// backups.

package backup

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"strconv"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// A repository cannot stop a process that was given up for dead from writing. So each
// attempt at a backup has its own files, and only the highest counts:
//
//	running/NAME/ID@N            attempt N is running; attempt 1 has no suffix
//	volumes/NAME/ID@N            it is complete
//	volumes/NAME/ID@N-dropped    an empty file: the backup was dropped or has expired
//
// A file is removed only when a higher one exists under volumes/. The exception is a backup that
// never had another file than the index of attempt 1: no process is left that could write one.

type fileState int

// The states, in the order in which they outrank each other within an attempt.
const (
	stateRunning fileState = iota
	stateComplete
	stateDropped
)

func (s fileState) dir() string {
	if s == stateRunning {
		return "running/"
	}
	return "volumes/"
}

// indexFile is the name of one file of a backup.
type indexFile struct {
	volume, id string
	attempt    uint64
	state      fileState
}

func (x *Index) file(state fileState) indexFile {
	return indexFile{x.Volume, x.ID, max(x.Attempt, 1), state}
}

func (f indexFile) name() string { return ids.SnapshotName(f.volume, f.id) }

func (f indexFile) path() string {
	path := f.state.dir() + f.volume + "/" + f.id
	if f.attempt > 1 || f.state == stateDropped {
		path += "@" + strconv.FormatUint(f.attempt, 10)
	}
	if f.state == stateDropped {
		path += "-dropped"
	}
	return path
}

// parseIndexFile reverses path.
func parseIndexFile(path string) (f indexFile, ok bool) {
	m := indexPath().FindStringSubmatch(path)
	if m == nil || !fs.ValidPath(path) {
		return f, false
	}
	attempt, err := strconv.ParseUint(cmp.Or(m[4], "1"), 10, 63)
	f = indexFile{m[2], m[3], attempt, stateRunning}
	if m[5] != "" {
		f.state = stateDropped
	} else if m[1] == "volumes" {
		f.state = stateComplete
	}
	return f, err == nil && attempt > 0 && f.path() == path
}

// attempts are the files of one backup, the highest first.
type attempts []indexFile

// top returns the highest file. Without files, its attempt is 0 and its state is stateRunning.
func (a attempts) top() indexFile {
	if len(a) == 0 {
		return indexFile{}
	}
	return a[0]
}

// counts reports whether a listing shows the backup, by its highest file.
func (a attempts) counts() bool { return len(a) > 0 && a[0].state != stateDropped }

// indexFiles lists the files of each backup of a volume, or of all volumes. Entries are listed first,
// so that a backup that completes meanwhile is not missed.
func (r *Repo) indexFiles(ctx context.Context, volume string) (all []attempts, err error) {
	if volume != "" {
		volume += "/"
	}
	var files []indexFile
	for _, state := range []fileState{stateRunning, stateComplete} {
		err := r.listNames(ctx, state.dir()+volume, func(path string) error {
			if f, ok := parseIndexFile(path); ok {
				files = append(files, f)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(files, func(a, b indexFile) int {
		return cmp.Or(cmp.Compare(a.volume, b.volume), cmp.Compare(a.id, b.id), cmp.Compare(b.attempt, a.attempt), cmp.Compare(b.state, a.state))
	})
	for i, f := range files {
		if i == 0 || f.volume != files[i-1].volume || f.id != files[i-1].id {
			all = append(all, nil)
		}
		all[len(all)-1] = append(all[len(all)-1], f)
	}
	return all, nil
}

// attemptsOf lists the files of one backup.
func (r *Repo) attemptsOf(ctx context.Context, volume, id string) (attempts, error) {
	if _, ok := parseIndexFile(indexFile{volume, id, 1, stateRunning}.path()); !ok {
		return nil, nil
	}
	all, err := r.indexFiles(ctx, volume)
	return withID(all, id), err
}

// withID returns the files of one of a volume's backups.
func withID(all []attempts, id string) attempts {
	if i := slices.IndexFunc(all, func(a attempts) bool { return a[0].id == id }); i >= 0 {
		return all[i]
	}
	return nil
}

// completeFile returns the file of a complete backup, or a status.NotFound error.
func (r *Repo) completeFile(ctx context.Context, volume, id string) (indexFile, error) {
	a, err := r.attemptsOf(ctx, volume, id)
	if err == nil && a.top().state != stateComplete {
		err = r.errNoBackup(volume + "@" + id)
	}
	return a.top(), err
}

// Begin records that a backup has started, so that it can be resumed. A command must hold the
// volume's lock. A task needs no lock but gives its attempt; Begin and Create fail with
// status.Fenced once a later attempt has begun or the backup has been dropped.
//
// A later attempt takes the place of an earlier one even if that has completed. So it must not take
// an index that it finds as proof that its work is done, but call Begin and Create, which is cheap
// then.
func (r *Repo) Begin(ctx context.Context, x *Index) error {
	if f, ok := parseIndexFile(indexFile{x.Volume, x.ID, 1, stateRunning}.path()); !ok || f.id != x.ID {
		return status.Errorf(status.Invalid, "%q is not a valid name for a backup", x.Name())
	}
	if err := r.CheckTakesBackups(); err != nil {
		return err
	}
	x.Version = packedIndexVersion
	if err := r.beginAttempt(ctx, x); err != nil {
		return err
	}
	return r.prepareMarks(x.Volume)
}

// beginAttempt writes an entry without progress. From then on, sweeps respect the attempt, and
// Create can rely on what it finds.
func (r *Repo) beginAttempt(ctx context.Context, x *Index) error {
	a, err := r.attemptsOf(ctx, x.Volume, x.ID)
	if err != nil {
		return err
	}
	top := a.top()
	if x.Task == 0 {
		x.Attempt = top.attempt + 1
	}
	x.Attempt = max(x.Attempt, 1)
	x.takeProgress(&Index{})
	switch {
	case top.attempt < x.Attempt:
		return r.putIndex(ctx, stateRunning, x)
	case top.attempt == x.Attempt && top.state != stateDropped:
		return nil
	}
	return r.errOutranked(x, top)
}

func (r *Repo) errOutranked(x *Index, top indexFile) error {
	if top.attempt > x.Attempt && top.state != stateDropped {
		return status.Errorf(status.Fenced, "another process has taken over backup %s in %s", x.Name(), r.b)
	}
	return status.Errorf(status.Fenced, "backup %s was deleted from %s while it was being made", x.Name(), r.b)
}

// Drop deletes an incomplete backup. It keeps a complete one, even if a later attempt has begun since.
// If x gives an attempt, later attempts are not affected.
func (r *Repo) Drop(ctx context.Context, x *Index) error {
	a, err := r.attemptsOf(ctx, x.Volume, x.ID)
	attempt := cmp.Or(x.Attempt, a.top().attempt)
	if err != nil || a.top().state != stateRunning || attempt == 0 || a.top().attempt > attempt {
		return err
	}
	if _, ok := a.succeeded(); ok {
		return r.reinstate(ctx, &Index{Volume: x.Volume, ID: x.ID, Attempt: attempt + 1})
	}
	return r.markDropped(ctx, indexFile{x.Volume, x.ID, attempt, stateDropped}, a)
}

// succeeded returns the index of an attempt that has seen its own success, and so has removed its
// entry. It may have been reported as a backup.
func (a attempts) succeeded() (indexFile, bool) {
	for _, f := range a {
		if f.state == stateDropped {
			break
		}
		if f.state == stateComplete && !slices.Contains(a, indexFile{f.volume, f.id, f.attempt, stateRunning}) {
			return f, true
		}
	}
	return indexFile{}, false
}

// reinstate copies the index of an attempt that succeeded to attempt x, above the later ones that
// hide it. Like any attempt, it writes an entry before it relies on what it finds.
func (r *Repo) reinstate(ctx context.Context, x *Index) error {
	a, err := r.attemptsOf(ctx, x.Volume, x.ID)
	f, ok := a.succeeded()
	if err != nil || !ok {
		return err
	}
	was, err := r.getIndex(ctx, f.path())
	if err != nil {
		return err
	}
	was.Attempt = x.Attempt
	entry := *was
	entry.takeProgress(&Index{})
	if err := r.putIndex(ctx, stateRunning, &entry); err != nil {
		return err
	}
	a, err = r.attemptsOf(ctx, x.Volume, x.ID)
	if still, _ := a.succeeded(); err != nil || still != f || a.top() != x.file(stateRunning) {
		return err // another process was faster; the next Drop removes the entry
	}
	lockUntil := int64(0)
	if r.versioned() {
		if _, lockUntil, err = r.indexVersion(ctx, &Index{Volume: f.volume, ID: f.id, Attempt: f.attempt}); err != nil {
			return err
		}
		if now, err := r.versions().Now(ctx); err != nil || lockUntil <= now.Unix() {
			lockUntil = 0
		}
	}
	if err := r.putJSON(ctx, x.file(stateComplete).path(), was, lockUntil); err != nil {
		return err
	}
	return cmp.Or(r.removeOutranked(ctx, append(attempts{x.file(stateComplete)}, a...)), r.remove(ctx, x.file(stateRunning).path()))
}

// markDropped writes f, which outranks the other files, and removes those.
func (r *Repo) markDropped(ctx context.Context, f indexFile, others attempts) error {
	if err := r.putEmpty(ctx, f.path()); err != nil {
		return err
	}
	return r.removeOutranked(ctx, append(attempts{f}, others...))
}

// removeOutranked removes the files that can never count again. It leaves locked ones, and the entry
// of a complete attempt, which tells Expire that the attempt may not know of its success.
func (r *Repo) removeOutranked(ctx context.Context, a attempts) error {
	top := a.top()
	if top.state == stateRunning {
		return nil
	}
	for _, f := range a[1:] {
		if f.attempt < top.attempt || top.state == stateDropped {
			if err := r.remove(ctx, f.path()); err != nil && !errors.Is(err, ErrLocked) {
				return err
			}
		}
	}
	return nil
}
