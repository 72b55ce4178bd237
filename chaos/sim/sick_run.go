// This file injects and ends the faults of a run with sick disks.

package sim

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	// recoverWithin is the time in which a cluster must become healthy once its disks work again. It
	// covers the pauses between retries, of which several last a minute.
	recoverWithin = 5 * time.Minute
	// comparedWithin is the time in which the engine compares each chunk twice.
	comparedWithin = time.Minute
	reopenEvery    = time.Second
	scrubRate      = 4 << 20 // bytes per second
)

// sickRun is the state of a run with sick disks.
type sickRun struct {
	w         *world
	requests  []request     // pending, oldest first
	excusedAt time.Duration // when the cluster last had a reason to let requests wait
	copied    []uint64      // by node: the bytes that compaction had copied at the last check
}

func newSickRun(w *world) *sickRun {
	s := &sickRun{w: w, copied: make([]uint64, len(w.nodes))}
	w.load.depth = 1 + w.rng.IntN(3)
	s.watch()
	return s
}

// aim directs a fault at the stores that hold the first chunk, which takes most of the load. Equal
// hosts in the plan mean the same store, until the chunk moves.
func (s *sickRun) aim(f Fault) Fault {
	if chunks := s.w.meta.chunks(); len(chunks) > 0 && f.Kind != Hint {
		stores := chunks[0].Stores
		f.Host = slices.IndexFunc(s.w.nodes, func(n *node) bool { return string(n.id[:]) == string(stores[f.Host%len(stores)]) })
	}
	return f
}

// mayCorrupt reports whether a corrupt block would keep an intact replica. One that stays offline for
// longer than the grace period would be given up.
func (s *sickRun) mayCorrupt(f Fault) bool {
	w := s.w
	for _, ch := range w.meta.chunks() {
		if len(ch.Stores) < 2 {
			return false
		}
	}
	return !w.shape.sealed && w.shape.grace >= time.Hour && w.faults.quiet() && w.meta.volume().GetReplicas() >= 2 && len(w.operator.wanted) == 0 &&
		!slices.ContainsFunc(w.nodes, func(n *node) bool { return n.index != f.Host && n.disk.sick.damaged })
}

// inject injects a fault on a node. It returns false if f is of another kind.
func (s *sickRun) inject(f Fault, n *node) bool {
	switch {
	case f.Kind == startScrub:
		s.scrub(n)
	case f.Kind == corruptBlock:
		s.corrupt(f, n)
	case slices.Contains(sickKinds, f.Kind):
		n.disk.sicken(f)
	case f.Kind == sickSystemDisk:
		s.stallLeader(f)
	default:
		return false
	}
	return true
}

func (s *sickRun) scrub(n *node) {
	if !n.up() {
		return
	}
	if err := n.store.StartScrub(0, scrubRate); err != nil {
		s.w.violate("sim", "cannot scrub %s: %v", n.name, err)
	}
}

// corrupt damages a block that was flushed long ago. A recent one would look like a torn write. It
// spares the values that a clone may have copied, because detached clones are not repaired.
func (s *sickRun) corrupt(f Fault, n *node) {
	const old = 200 // steps of logical time
	regs := s.w.check.order[:windows[0].count]
	for i := range regs {
		at := (i + int(f.Arg)) % len(regs)
		v := regs[at].vals[len(regs[at].vals)-1]
		cloned := slices.ContainsFunc(s.w.clones, func(c *clone) bool { return slices.Contains(c.of.shows[at].ids, v.id) })
		if v.id != 0 && !cloned && v.covered && v.done < s.w.step-min(old, s.w.step) && n.disk.corrupt(v.id) {
			s.w.reached["block corrupted"]++
			return
		}
	}
}

// churn keeps compaction busy on the crowded stores whose reads go wrong.
func (s *sickRun) churn() {
	for _, b := range s.w.faults.ballasts {
		if b.n.disk.suffers(failReads, failRange, garbleReads) {
			if b.waits() {
				s.w.reached["overwrite waits"]++
			}
			b.churn()
		}
	}
}

// unreadable is the stores' store.Config.Unreadable. A host waits longer than a passing fault lasts.
func unreadable(offsets []int64) error {
	return status.Errorf(status.IO, "the disk cannot read %d of the store's blocks", len(offsets))
}

// reopens has a host try again later to open a store whose disk is sick, and reports whether it does.
func (n *node) reopens() bool {
	if n.disk.sick.badReadAt != n.w.now {
		return false
	}
	n.w.reached["store not opened"]++
	n.stop(100)
	n.w.after(reopenEvery, n.start)
	return true
}

// awaitRepairs scrubs every store, and leaves the engine the time to repair what is damaged.
func (s *sickRun) awaitRepairs() {
	w := s.w
	w.runUntil(w.now+recoverWithin, func() bool { return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.up() }) })
	for _, n := range w.nodes {
		s.scrub(n)
	}
	w.runUntil(w.now+recoverWithin, func() bool {
		return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.up() || n.store.ScrubStatus().Running }) && w.healthy()
	})
	if slices.ContainsFunc(w.nodes, func(n *node) bool { return n.disk.sick.damaged }) {
		w.runUntil(w.now+comparedWithin, func() bool { return false })
	}
}
