// This file implements repository locks.

package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"os"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// A lock is an object locks/ID with a unique name, so the storage need not support
// create-if-absent. A process writes its own lock and then reads all others. If two do so
// concurrently, at least one sees the other.
//
// The holder releases a lock by removing it. The lock of a dead holder is removed by the next
// process that conflicts with it. That happens immediately if the holder ran on the same machine.
// Otherwise the lock must be unrefreshed for lockStale and also stay unchanged while it is watched,
// because the clocks of two machines may differ by more than lockStale. A holder that finds its own
// lock gone aborts its work.

const (
	lockRefresh = 30 * time.Second
	lockStale   = 10 * time.Minute
	lockTries   = 4 // retries let one of two concurrent contenders win
)

// lockWatch is how long to watch a lock that is stale by the clock before breaking it.
var lockWatch = lockRefresh + 5*time.Second

// Lock gives exclusive access to one volume's backups in a repository, or to the whole repository.
type Lock struct {
	Broken []string // descriptions of the conflicting locks that were removed

	r      *Repo
	name   string
	is     holder
	ok     time.Time // time of the last successful refresh
	cancel context.CancelCauseFunc
	ended  chan struct{}
}

// holder is the content of a lock object.
type holder struct {
	Volume      string `json:"volume,omitempty"` // empty for the whole repository
	Who         string `json:"who"`
	Machine     string `json:"machine"` // boot ID and pid namespace
	Pid         int    `json:"pid"`
	Started     uint64 `json:"started,omitempty"` // process start time since boot, because pids are reused
	SinceUnixNs int64  `json:"sinceUnixNs"`
	SeenUnixNs  int64  `json:"seenUnixNs"` // updated by each refresh
}

// newHolder describes this process.
func newHolder(volume, who string) holder {
	started, _ := processStart(os.Getpid())
	now := time.Now().UnixNano()
	return holder{Volume: volume, Who: who, Machine: machine(), Pid: os.Getpid(), Started: started, SinceUnixNs: now, SeenUnixNs: now}
}

func (h *holder) String() string {
	at := func(ns int64) string { return time.Unix(0, ns).UTC().Format(time.DateTime) }
	return fmt.Sprintf("%s, process %d, since %s UTC, last seen at %s", h.Who, h.Pid, at(h.SinceUnixNs), at(h.SeenUnixNs))
}

func (h *holder) activity() string {
	if h.Volume == "" {
		return "backups are being removed"
	}
	return "volume " + h.Volume + " is being backed up"
}

// dead reports whether the holder has stopped refreshing the lock. If sure is false, the answer
// rests on clocks alone.
func (h *holder) dead(now time.Time) (dead, sure bool) {
	unseen := now.Sub(time.Unix(0, h.SeenUnixNs)).Abs() > lockStale
	if h.Machine == "" || h.Machine != machine() {
		return unseen, false
	}
	if errors.Is(syscall.Kill(h.Pid, 0), syscall.ESRCH) {
		return true, true
	}
	started, ended := processStart(h.Pid)
	if h.Started == 0 || started == 0 { // cannot tell whether the pid was reused
		return ended || unseen, ended
	}
	return ended || started != h.Started, true
}

// processStart returns the start time of a process in ticks since boot, or 0 if it is unknown, and
// whether the process is a zombie.
func processStart(pid int) (ticks uint64, ended bool) {
	p, err := linux.ReadProcess(pid)
	if err != nil {
		return 0, false
	}
	return p.Started, p.Ended
}

// machine identifies this machine's boot and pid namespace. It returns "" if they are unknown.
func machine() string {
	boot, err := linux.BootID()
	if err != nil {
		return ""
	}
	space, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return ""
	}
	return boot + " " + space
}

// Lock locks a volume's backups for writing, or the whole repository if volume is empty. On a
// conflict it returns a status.Held error that names the holder, unless force is set, which breaks
// conflicting locks. The returned context is canceled when the lock is lost or released.
func (r *Repo) Lock(ctx context.Context, volume, who string, force bool) (context.Context, *Lock, error) {
	l := &Lock{r: r, name: "locks/" + r.randomName(), ended: make(chan struct{}), ok: time.Now(), is: newHolder(volume, who)}
	for try := 1; ; try++ {
		if err := l.put(ctx); err != nil {
			return nil, nil, err
		}
		err := l.checkConflicts(ctx, force)
		if err == nil {
			err = r.checkRecord(ctx)
		}
		if err == nil {
			break
		}
		err = errors.Join(err, r.remove(ctx, l.name))
		if try == lockTries || status.Of(err) != status.Held {
			return nil, nil, err
		}
		pause, rerr := rand.Int(rand.Reader, big.NewInt(int64(250*time.Millisecond)))
		if rerr != nil {
			return nil, nil, errors.Join(err, rerr)
		}
		select {
		case <-time.After(time.Duration(pause.Int64())):
		case <-ctx.Done():
			return nil, nil, err
		}
	}
	ctx, l.cancel = context.WithCancelCause(ctx)
	go l.refreshLoop(ctx)
	return ctx, l, nil
}

func (l *Lock) put(ctx context.Context) error {
	l.is.SeenUnixNs = time.Now().UnixNano()
	raw, err := json.Marshal(&l.is)
	if err != nil {
		return err
	}
	err = l.r.write(ctx, l.name, append(raw, '\n'), 0)
	if l.is.Volume == "" && isFull(err) {
		// An empty file fits on a full disk, so that backups can be removed there. Other processes
		// cannot read it and therefore never break it on their own.
		return l.r.putEmpty(ctx, l.name)
	}
	return err
}

// checkConflicts removes stale conflicting locks and returns an error for the first live one.
func (l *Lock) checkConflicts(ctx context.Context, force bool) error {
	names, err := l.r.names(ctx, "locks/", lockPath().MatchString)
	if err != nil {
		return err
	}
	for _, n := range names {
		if n == l.name {
			continue
		}
		raw, err := l.r.b.Get(ctx, n)
		if status.Of(err) == status.NotFound {
			continue // released meanwhile
		}
		if err != nil && status.Of(err) != status.Corrupt {
			return err
		}
		var h holder
		broken := func() bool {
			dead, sure := h.dead(time.Now())
			return dead && (sure || l.r.staysUnchanged(ctx, n, raw))
		}
		switch bad := json.Unmarshal(raw, &h) != nil || h.Who == ""; {
		case bad && !force:
			return status.Errorf(status.Corrupt, "the lock %s/%s is damaged, or was written on a full disk: if nothing is writing to %s, run the command with --break-lock", l.r.b, n, l.r.b)
		case !bad && h.Volume != "" && l.is.Volume != "" && h.Volume != l.is.Volume:
			continue
		case bad || force || broken():
			l.Broken = append(l.Broken, h.String())
			if err := l.r.remove(ctx, n); err != nil {
				return err
			}
		default:
			return status.Errorf(status.Held, "%s in %s by %s: wait for it to finish; if that process is dead, run the command with --break-lock, "+
				"or wait until the lock expires after %v", h.activity(), l.r.b, &h, lockStale)
		}
	}
	return nil
}

// staysUnchanged reports whether a lock goes unrefreshed for longer than a live holder would allow.
func (r *Repo) staysUnchanged(ctx context.Context, name string, raw []byte) bool {
	select {
	case <-time.After(lockWatch):
	case <-ctx.Done():
		return false
	}
	now, err := r.b.Get(ctx, name)
	return status.Of(err) == status.NotFound || err == nil && bytes.Equal(now, raw)
}

// refreshLoop refreshes the lock until it is released or lost.
func (l *Lock) refreshLoop(ctx context.Context) {
	defer close(l.ended)
	t := time.NewTicker(lockRefresh)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			if err := l.refresh(ctx); err != nil {
				l.cancel(err)
			}
		}
	}
}

// refresh renews the lock. An error means that the lock is lost. A repository that is briefly
// unreachable does not cause an error.
func (l *Lock) refresh(ctx context.Context) error {
	has, err := l.r.b.Has(ctx, l.name)
	if err == nil && !has {
		return status.Errorf(status.Held, "aborting: this command's lock %s/%s was broken by another process", l.r.b, l.name)
	}
	if err == nil {
		err = l.put(ctx)
	}
	if err == nil {
		l.ok = time.Now()
	} else if time.Since(l.ok) > lockStale/2 {
		return fmt.Errorf("cannot refresh this command's lock: %w", err)
	}
	return nil
}

// Unlock releases the lock.
func (l *Lock) Unlock() error {
	l.cancel(nil)
	<-l.ended
	ctx, cancel := context.WithTimeout(context.Background(), lockRefresh)
	defer cancel()
	return l.r.remove(ctx, l.name)
}
