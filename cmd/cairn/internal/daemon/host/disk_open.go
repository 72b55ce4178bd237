// This file opens and closes the store of a disk.

package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/proto/status"
)

// beginOpen starts to open the probed store.
func (h *Host) beginOpen(d *hostDisk) {
	o, cfg, class, sums := &opening{id: d.found.Label.ID}, d.cfg, d.table.Class, d.earlierSums
	cfg.IndexBytes, cfg.OnDisk, cfg.Rebuilding = h.limitedCache(cfg.IndexBytes, len(h.disks.all())), o.file.Store, o.rebuilding
	cfg.Migrate = h.allowsOwnIndex()
	o.diskCall = callDisk(func() (*hostStore, error) {
		s, err := mount.Open(cfg, o.id)
		if err != nil {
			return nil, err
		}
		if h.cfg.FillPercent != 0 {
			s.SetFill(store.Fill{Percent: h.cfg.FillPercent})
		}
		h.warnAbout(s)
		return &hostStore{Store: s, class: class, earlierSums: sums, file: o.file.Load(), growing: make(turn, 1), drives: drive.Under(cfg.Path), device: drive.DeviceOf(cfg.Path)}, nil
	})
	d.opening = o
}

// open opens the probed store, unless it is already open. If that takes too long, it returns an error, and
// a later call takes the result.
func (h *Host) open(ctx context.Context, d *hostDisk) error {
	if d.store != nil {
		return nil
	}
	if d.opening == nil {
		h.beginOpen(d)
	}
	o := d.opening
	switch {
	case o.await(ctx, func(time.Duration) bool { return h.overdue(o) }):
		d.store, d.opening = o.value, nil
		if errors.Is(o.err, status.Held) && h.disks.inventory.Get(d.cfg.Path).Store == o.id.String() {
			return errStillHeld
		} else if errors.Is(o.err, store.ErrOldFormat) {
			return errOldFormat
		}
		return o.err
	case !o.late:
		return ctx.Err()
	}
	return h.whyLate(o)
}

// overdue reports whether the host should stop waiting for a store to open.
func (h *Host) overdue(o *opening) bool {
	return o.waited() >= h.stall() || (h.starting() || o.rebuilt.Load() != nil) && time.Since(o.began) >= h.timing.start
}

// whyLate returns the problem of a store that the host has stopped waiting for.
func (h *Host) whyLate(o *opening) error {
	if o.waited() >= h.timing.startStall {
		return errNoResponse
	}
	if percent := o.rebuilt.Load(); percent != nil {
		return delayed(fmt.Sprintf("its store is rebuilding its index from its log, and is %d %% done", *percent), "the host uses it as soon as that is done")
	}
	return errStillOpening
}

// reopenDamaged closes a store that has stopped because of its index. retryDisk opens it again, which rebuilds that.
func (h *Host) reopenDamaged(d *hostDisk) {
	if !d.inUse || !d.store.IndexDamaged() {
		return
	}
	h.log.Error("a store's index is damaged, and is rebuilt from its log", "store", d.store.ID().Short(), "path", d.cfg.Path)
	d.problem.Store(h.problemOf(d, errIndexDamaged, time.Now().UnixNano()))
	d.earlierSums = d.store.checksumErrors()
	h.withdraw(d.store)
	h.beginDrop(d)
}

// warnAbout logs what is wrong with a store that has just been opened.
func (h *Host) warnAbout(s *mount.Store) {
	if note := s.Usage().Note; note != "" {
		h.log.Warn("a store is damaged", "store", s.ID().Short(), "what", note)
	}
	if s.StageLost() {
		h.log.Warn("a store has lost its staging area in a crash, and with it any writes that were not flushed: keep the files "+mount.StageDir+"/cairn-stage-* across restarts",
			"store", s.ID().Short())
	}
	if err := s.Unstaged(); err != nil {
		h.log.Warn("a store has no staging area, so each write waits for its disk: make room in "+mount.StageDir+" and restart the host", "store", s.ID().Short(), "err", err)
	}
}

// drop closes the store that a disk has open or is opening. If that takes too long, it returns an error,
// and d.closing stays set.
func (h *Host) drop(d *hostDisk) error {
	h.beginDrop(d)
	return h.awaitDrop(d)
}

func (h *Host) beginDrop(d *hostDisk) {
	switch {
	case d.store != nil:
		d.closing = h.beginClose(d.store)
	case d.opening != nil:
		d.closing = d.opening.undo()
	}
	d.store, d.opening, d.inUse = nil, nil, false
}

func (h *Host) awaitDrop(d *hostDisk) error {
	c := d.closing
	if c == nil {
		return nil
	}
	if !h.timing.awaitClose(c) {
		return status.Errorf(status.Unavailable, "the store at %s has not closed, and stays locked until its disk responds: check the kernel log", d.cfg.Path)
	}
	d.closing = nil
	return c.err
}
