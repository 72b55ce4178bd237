// This file makes the calls that wait for a disk, so that a hung disk holds up nothing but itself. Each
// call has a goroutine of its own. The kernel cannot cancel it, so the host only stops waiting, and takes
// the result up later. A disk has at most one probe, one format, one open and one close in progress.

package host

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// diskTiming says how a host times its disks.
type diskTiming struct {
	stall      time.Duration // the host stops waiting for a call when one disk operation has taken so long
	startStall time.Duration // the same while the host starts or stops
	announce   time.Duration // see diskStart.announced
	create     time.Duration // a command waits so long for a disk to be erased or formatted
	start      time.Duration // a store whose disk responds is reported as late if it takes so long to open at the start
	close      time.Duration // the host waits so long for such a store to close
	look       time.Duration // between two looks of watchDelays
	sideFiles  time.Duration // an update of a store's files in the host's directory is reported when it has taken so long
	oldest     func(*mount.Store) time.Duration
	sync       func(*hostStore) time.Duration
}

var usualTiming = diskTiming{stall: 10 * time.Second, startStall: 3 * time.Second, create: 30 * time.Second, start: 10 * time.Second, close: 20 * time.Second,
	announce: time.Second, look: time.Second, sideFiles: 30 * time.Second, oldest: (*mount.Store).OldestOperation, sync: func(s *hostStore) time.Duration { return s.file.SyncTime() }}

const callPoll = 100 * time.Millisecond

var (
	errNoResponse = mount.Refuse(status.Unavailable, "the disk does not respond",
		"check the kernel log, the cable and the controller, or replace the disk with `cairn store replace`; the host uses it as soon as it responds")
	errStillHeld = mount.Refuse(status.Unavailable, "the store is open in another process",
		"the kernel cannot end an earlier host process while its disk hangs, so check the kernel log, the cable and the controller; "+
			"if another program has the store open, stop it; the host uses the store as soon as it is released")
	errStillPreparing = mount.Refuse(status.Timeout, "the disk is still being erased or formatted, and may hang",
		"check the kernel log, the cable and the controller, then try again, or use another disk")
	errOldFormat = delayed("its store has the format of a release before 1.2.0, and the cluster may still return to that release",
		"upgrade all metadata nodes, and the host migrates the store; or run release 1.2.0 on this host")
	errStillOpening = delayed("its store is still being opened", "the host uses it as soon as that is done")
	errIndexDamaged = delayed("its store's index is damaged", "the host rebuilds it; if that does not begin, check the file system of the `dir` in host.toml")
)

// storeDelay is a reason why a store is not open although its disk works.
type storeDelay struct{ error }

func (d storeDelay) Unwrap() error { return d.error }

func delayed(why, remedy string) error {
	return storeDelay{mount.Refuse(status.Unavailable, why, remedy)}
}

// diskCall is a call in progress, or its result. The zero value is not valid.
type diskCall[T any] struct {
	began time.Time
	done  chan struct{}
	value T // and err, once done is closed
	err   error
	late  bool // the host has stopped waiting for it
}

func callDisk[T any](f func() (T, error)) *diskCall[T] {
	c := &diskCall[T]{began: time.Now(), done: make(chan struct{})}
	go func() {
		defer close(c.done)
		c.value, c.err = f()
	}()
	return c
}

// pending reports whether the call has not returned. c may be nil.
func (c *diskCall[T]) pending() bool {
	if c == nil {
		return false
	}
	select {
	case <-c.done:
		return false
	default:
		return true
	}
}

// await reports whether the call has returned. It waits until ctx ends or overdue, which gets the call's
// age, returns true. After the latter, no further await waits.
func (c *diskCall[T]) await(ctx context.Context, overdue func(age time.Duration) bool) bool {
	poll := time.NewTicker(callPoll)
	defer poll.Stop()
	for c.pending() && !c.late && ctx.Err() == nil {
		if c.late = overdue(time.Since(c.began)); !c.late {
			select {
			case <-c.done:
			case <-ctx.Done():
			case <-poll.C:
			}
		}
	}
	return !c.pending()
}

func callProbe(path string) *diskCall[mount.Disk] {
	return callDisk(func() (mount.Disk, error) { return mount.Probe(path) })
}

// stall returns how long to wait for one operation of a disk that is not in use.
func (h *Host) stall() time.Duration {
	if h.starting() {
		return h.timing.startStall
	}
	return h.timing.stall
}

func (h *Host) awaitProbe(c *diskCall[mount.Disk]) bool {
	return c.await(context.Background(), func(age time.Duration) bool { return age >= h.stall() })
}

// probePath is mount.Probe with a deadline.
func (h *Host) probePath(path string) (mount.Disk, error) {
	if c := callProbe(path); h.awaitProbe(c) {
		return c.value, c.err
	}
	return mount.Disk{}, mount.Refuse(status.Unavailable, "the disk does not respond", "check the kernel log, the cable and the controller")
}

// prepareDisk calls f, which erases or formats a disk and returns its path, with a deadline.
func (h *Host) prepareDisk(d *hostDisk, f func() (string, error)) (string, error) {
	if err := h.checkPrepared(d); err != nil {
		return "", err
	}
	c := callDisk(f)
	if c.await(context.Background(), func(age time.Duration) bool { return age >= h.timing.create || h.starting() && age >= h.timing.stall }) {
		return c.value, c.err
	}
	h.disks.preparing[d.cfg.Path] = c
	return "", errStillPreparing
}

// checkPrepared refuses a disk to which an earlier prepareDisk may still write.
func (h *Host) checkPrepared(d *hostDisk) error {
	c := h.disks.preparing[d.cfg.Path]
	if c.pending() {
		return errStillPreparing
	}
	if delete(h.disks.preparing, d.cfg.Path); c != nil && c.err != nil {
		h.log.Warn("an earlier attempt to erase or format a disk has failed", "path", d.cfg.Path, "err", c.err)
	}
	return nil
}

// erase is mount.Erase with a deadline.
func (h *Host) erase(d *hostDisk) (target string, err error) {
	return h.prepareDisk(d, func() (string, error) { return mount.Erase(d.cfg.Path) })
}

// opening is a store that is being opened.
type opening struct {
	*diskCall[*hostStore]
	id      ids.StoreID
	file    atomic.Pointer[disk.File] // nil until the kernel has opened the path
	rebuilt atomic.Pointer[int]       // percent, in steps of 10; nil unless its index is being rebuilt
}

func (o *opening) rebuilding(done, of int) { o.rebuilt.Store(new(10 * (10 * done / of))) }

// waited returns how long the disk has been working on its oldest operation.
func (o *opening) waited() time.Duration {
	if f := o.file.Load(); f != nil {
		return f.Oldest()
	}
	return time.Since(o.began)
}

// onStore calls f, which may wait for an open store's disk and for the metadata service. If the disk
// stalls, it cancels f and returns. The store is not closed before f has returned.
func (h *Host) onStore(ctx context.Context, s *hostStore, f func(context.Context) error) error {
	if !s.visitors.TryRLock() {
		return status.Errorf(status.Shutdown, "store %s is closed", s.ID().Short())
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c := callDisk(func() (struct{}, error) {
		defer s.visitors.RUnlock()
		return struct{}{}, f(ctx)
	})
	switch {
	case c.await(ctx, func(time.Duration) bool { return h.timing.oldest(s.Store) >= h.timing.stall }):
		return c.err
	case c.late:
		return errNoResponse
	}
	return ctx.Err()
}

// closing is a store that is being closed. Until that ends, it keeps its disk locked.
type closing struct {
	*diskCall[struct{}]
	waited func() time.Duration // like that of opening
}

// beginClose closes a store once nothing uses it.
func (h *Host) beginClose(s *hostStore) *closing {
	return &closing{callDisk(func() (struct{}, error) {
		s.visitors.Lock() // never released
		return struct{}{}, s.Close()
	}), func() time.Duration { return h.timing.oldest(s.Store) }}
}

// undo closes the store once it is open. If it fails to open, nothing is left to close.
func (o *opening) undo() *closing {
	return &closing{callDisk(func() (struct{}, error) {
		if <-o.done; o.err != nil {
			return struct{}{}, nil
		}
		return struct{}{}, o.value.Close()
	}), o.waited}
}

// awaitClose reports whether a store has closed in time.
func (t *diskTiming) awaitClose(c *closing) bool {
	return c.await(context.Background(), func(age time.Duration) bool { return age >= t.close || c.waited() >= t.stall })
}
