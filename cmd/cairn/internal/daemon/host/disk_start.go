// This file makes the first attempt to use each disk. The gateway serves meanwhile, and gets each store
// as soon as it is open. To a volume, a store that is late is like any replica that does not answer.

package host

import (
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
)

const startPoll = 2 * time.Millisecond

// diskStart is the progress of the first attempts.
type diskStart struct {
	// announced is closed when heartbeats and the chunk server may begin. To the cluster, a store that
	// they lack has failed, so they give the stores diskTiming.announce to follow one another, within
	// diskTiming.startStall.
	announced chan struct{}
	announce  func()
	ended     chan struct{} // stays open if the start fails
	began     time.Time

	known map[ids.StoreID]bool // the stores that this host has used before
	begun map[*hostDisk]bool   // the disks that openProbed has dealt with

	mu      sync.Mutex
	changed chan struct{} // guarded by mu; see nextChange
}

func newDiskStart() *diskStart {
	s := &diskStart{began: time.Now(), announced: make(chan struct{}), ended: make(chan struct{}), changed: make(chan struct{}), begun: map[*hostDisk]bool{}}
	s.announce = sync.OnceFunc(func() { close(s.announced) })
	return s
}

// nextChange is gateway.Config.Opening.
func (s *diskStart) nextChange() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

// signal wakes those that wait for a store. next is nil if no more will follow.
func (s *diskStart) signal(next chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.changed = next
}

// await is for the calls that would take a store that is being opened for a missing one.
func (s *diskStart) await(ctx context.Context) error {
	select {
	case <-s.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// starting reports whether some disk has yet to get its first attempt.
func (h *Host) starting() bool { return h.start.nextChange() != nil }

// openKnown begins to open the stores that this host has used before, which does not need the metadata
// service. It leaves the remaining disks to useDisks as soon as connected is closed.
func (h *Host) openKnown(ctx context.Context, connected <-chan struct{}) (err error) {
	if h.start.known, err = mount.Recorded(h.cfg.Dir); err != nil {
		return err
	}
	for _, d := range h.disks.all() {
		d.probing = callProbe(d.cfg.Path)
	}
	for !h.openProbed() {
		select {
		case <-connected:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(startPoll):
		}
	}
	return nil
}

// openProbed begins to open the known stores whose probes have returned, without waiting. It reports
// whether all probes have returned or are overdue. Until then, a store at another path may be a copy.
func (h *Host) openProbed() (all bool) {
	all = true
	for _, d := range h.disks.all() {
		switch c := d.probing; {
		case c == nil:
		case c.pending() && time.Since(c.began) < h.stall():
			all = false
		default:
			h.probe(d)
		}
	}
	for _, d := range h.disks.byPrecedence() {
		if d.probing != nil || h.start.begun[d] || !all && !h.disks.atRecordedPath(d) {
			continue
		}
		if d.found.Label.OldFormat && !h.allowsOwnIndex() { // the state version may not be known yet
			continue
		}
		if h.start.begun[d] = true; h.start.known[d.found.Label.ID] && h.checkDisk(d) == nil {
			h.beginOpen(d)
		}
	}
	return all
}

// useDisks makes the first attempt to use every disk: the known stores in the order in which they open,
// and then the others.
func (h *Host) useDisks(ctx context.Context, c *clusterView) (err error) {
	for _, d := range h.disks.all() {
		for _, st := range c.hosts[h.cfg.Name].GetStores() {
			if hex.EncodeToString(st.Store.Id) == h.disks.inventory.Get(d.cfg.Path).Store {
				d.recorded = st.Store.Disk
			}
		}
	}
	if len(h.start.known) > 0 { // nobody depends on a new host yet
		defer time.AfterFunc(h.timing.startStall, h.start.announce).Stop()
	}
	if err := h.useKnown(ctx); err != nil {
		return err
	}
	if len(h.inUse.all()) > 0 {
		defer time.AfterFunc(h.timing.announce, h.start.announce).Stop()
	}
	if c, err = h.viewCluster(ctx); err != nil {
		return err
	}
	for _, d := range h.disks.byPrecedence() {
		if !d.inUse && d.closing == nil && (d.problem.Load() == nil || d.opening != nil || d.hung.Load() != nil) { // an earlier process may have released it
			if err := h.use(ctx, c, d); ctx.Err() == nil { // an interruption says nothing about the disk
				h.report(d, err)
			}
			h.start.signal(make(chan struct{}))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	err = mount.Prune(h.cfg.Dir, func(id ids.StoreID) bool {
		return c.stores[id] != nil || slices.ContainsFunc(h.disks.all(), func(d *hostDisk) bool { return d.holds(id) || d.closing != nil })
	})
	if err != nil {
		h.log.Warn("cannot delete the index pages of removed stores", "err", err)
	}
	h.start.signal(nil)
	close(h.start.ended)
	return nil
}

// useKnown returns when every known store is in use, has failed or is overdue.
func (h *Host) useKnown(ctx context.Context) error {
	var usedAt time.Time
	for used := 0; ; {
		done := h.openProbed()
		for _, d := range h.disks.all() {
			done = h.advance(ctx, d) && done
		}
		if n := len(h.inUse.all()); n > used {
			used, usedAt = n, time.Now()
			h.start.signal(make(chan struct{}))
		}
		if done {
			return ctx.Err()
		}
		if used > 0 && time.Since(usedAt) >= h.timing.announce {
			h.start.announce()
		}
		if err := linux.Sleep(ctx, startPoll); err != nil {
			return err
		}
	}
}

// advance takes the result of a known store's last stage and begins the next, without waiting for its
// disk. It reports whether nothing is left to wait for.
func (h *Host) advance(ctx context.Context, d *hostDisk) bool {
	var err error
	switch o := d.opening; {
	case d.enrolling.pending():
		return false
	case d.enrolling != nil:
		err, d.enrolling = h.enrolled(d, d.enrolling.err), nil
	case o == nil && d.waits() && d.problem.Load() == nil: // for its probe
		err = errNoResponse
	case o == nil:
		return true
	case !o.pending():
		if err = h.beginEnroll(ctx, d); err == nil {
			return false
		}
	case o.late || !h.overdue(o):
		return o.late
	default:
		o.late, err = true, h.whyLate(o)
	}
	if ctx.Err() == nil {
		h.report(d, err)
	}
	return true
}

// beginEnroll admits a store whose open has returned, and starts to register it.
func (h *Host) beginEnroll(ctx context.Context, d *hostDisk) error {
	if err := h.open(ctx, d); err != nil {
		return err
	}
	c, err := h.viewCluster(ctx)
	if err != nil {
		return errors.Join(err, h.drop(d))
	}
	if err := h.admitAndOpen(ctx, c, d); err != nil {
		return err
	}
	s := d.store
	d.enrolling = callDisk(func() (struct{}, error) { return struct{}{}, h.enrollInTime(ctx, s, c.uuid) })
	return nil
}
