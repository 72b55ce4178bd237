// This file pins the backups that are being restored, so that their objects outlive their index.

package backup

import (
	"context"
	"fmt"
	"regexp"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// A pin is a copy of an index, next to the locks. Earlier releases ignore it. A process refreshes its
// pin like a lock. A task's pin lasts until the task has ended, through all its attempts.
type pin struct {
	Index   *Index  `json:"index"`
	Task    *TaskID `json:"task,omitempty"`
	Process *holder `json:"process,omitempty"`
}

const (
	pinPrefix = "locks/pin-"
	pinTries  = 2
)

var pinPath = lazy.Regexp(`^` + pinPrefix + `[0-9A-Za-z]+$`)

// pinsOf returns the prefix of the names of a task's pins.
func pinsOf(task TaskID) string {
	return pinPrefix + plainName(fmt.Appendf(nil, "%s %d", task.Cluster, task.ID))[:24]
}

// Pin finds a backup like Find, and keeps its data until Unpin. Later calls with the same name and
// task return the same backup, even if it has expired since. It is not an error if the repository
// refuses the pin.
func (r *Repo) Pin(ctx context.Context, name string, task TaskID) (*Index, error) {
	if !r.asOf.IsZero() { // a pin would be from a later time
		return r.Find(ctx, name)
	}
	path := pinsOf(task) + plainName([]byte(name))[:16]
	p, _, err := r.getPin(ctx, path)
	if kind := status.Of(err); kind == status.NotFound || kind == status.Corrupt {
		p, err = r.putPin(ctx, path, name, task)
	} else if err == nil {
		err = r.loadState(ctx, p.Index)
	}
	if err != nil {
		return nil, err
	}
	p.Index.pinned = true
	return p.Index, nil
}

func (r *Repo) putPin(ctx context.Context, path, name string, task TaskID) (*pin, error) {
	x, err := r.Find(ctx, name)
	if err != nil {
		return nil, err
	}
	p := &pin{Index: x, Task: &task}
	for try := 1; try <= pinTries; try++ {
		if Outside(r.putJSON(ctx, path, p, 0)) != Unreachable {
			break
		}
	}
	// A sweep reads the pins after the indexes. So if the index still exists, it sees one of the two.
	f, err := r.completeFile(ctx, x.Volume, x.ID)
	if err == nil && f != x.file(stateComplete) {
		err = status.Errorf(status.Unavailable, "backup %s was written again in the meantime: try again", x.Name())
	}
	if err != nil {
		_ = r.remove(ctx, path) // a sweep removes it otherwise
		return nil, err
	}
	return p, nil
}

// Unpin releases all pins of a task.
func (r *Repo) Unpin(ctx context.Context, task TaskID) error {
	paths, err := r.names(ctx, "locks/", regexp.MustCompile(`^`+pinsOf(task)).MatchString)
	for _, path := range paths {
		if err == nil {
			err = r.remove(ctx, path)
		}
	}
	return err
}

// Hold pins a backup until release is called. A restore must work on a repository that it
// cannot write, so errors are ignored: without a pin, a removal makes the restore fail.
func (r *Repo) Hold(ctx context.Context, x *Index) (release func()) {
	path, me := pinPrefix+r.randomName(), newHolder("", "")
	if r.putJSON(ctx, path, &pin{Index: x, Process: &me}, 0) != nil {
		return func() {}
	}
	refreshing, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for r.sim == nil && r.pause(refreshing, lockRefresh) == nil {
			me.SeenUnixNs = time.Now().UnixNano()
			_ = r.putJSON(refreshing, path, &pin{Index: x, Process: &me}, 0)
		}
	}()
	return func() {
		stop()
		<-ended
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockRefresh)
		defer cancel()
		_ = r.remove(ctx, path) // it lapses with this process
	}
}

func (r *Repo) getPin(ctx context.Context, path string) (*pin, []byte, error) {
	raw, err := r.b.Get(ctx, path)
	p := &pin{}
	if err == nil {
		err = r.decodeJSON(path, raw, p)
	}
	if err == nil && (p.Index == nil || p.Task == nil && p.Process == nil) {
		err = status.Errorf(status.Corrupt, "%s/%s is not a valid pin", r.b, path)
	}
	if err == nil {
		err = r.checkIndex(path, p.Index)
	}
	return p, raw, err
}

// pinned returns the backups that are being restored, and removes the pins of restores that have
// ended.
func (r *Repo) pinned(ctx context.Context, o SweepOptions) (xs []*Index, err error) {
	paths, err := r.names(ctx, "locks/", pinPath().MatchString)
	if err != nil {
		return nil, err
	}
	for _, path := range paths {
		p, raw, err := r.getPin(ctx, path)
		stale := false
		switch kind := status.Of(err); {
		case kind == status.NotFound, kind == status.Corrupt:
			continue
		case err != nil:
		case p.Task != nil:
			stale, err = o.ended(ctx, *p.Task)
		default:
			dead, sure := p.Process.dead(time.Now())
			stale = dead && (sure || r.staysUnchanged(ctx, path, raw))
		}
		if err == nil && stale {
			err = r.remove(ctx, path)
		}
		if err != nil {
			return nil, err
		}
		if !stale {
			xs = append(xs, p.Index)
		}
	}
	return xs, nil
}
