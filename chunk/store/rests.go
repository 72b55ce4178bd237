package store

import (
	"cmp"
	"time"
)

// This file paces merges, compaction, compression and scrubs while guests commit. A commit waits for the copies
// before it in the log, and its sync for the reads before it on the disk. So these work in small
// windows, make each window durable before the next, and rest for a multiple of the time that it took.
// The pace thus follows the speed and the load of the disk. Defragmentation is paced beside any requests.

const (
	committingFor = time.Second // after a guest's last commit
	smallWindow   = 64          // blocks
	restFactor    = 3
	maxRest       = time.Second
)

// pacer paces one kind of background work.
type pacer struct {
	working bool          // a paced window is not durable yet
	factor  time.Duration // replaces restFactor, unless it is 0
	slow    bool          // the last window has earned more than maxRest
	began   time.Duration
	rests   deadline
}

// guestsCommit reports whether a guest has committed recently.
func (s *Store) guestsCommit() bool { return s.committing.ahead(s.time.now, committingFor) }

// ready reports whether the next paced window may begin. If not, the work is resumed in time.
func (p *pacer) ready(s *Store) bool {
	if p.rests.ahead(s.time.now, maxRest) {
		s.wakeAt(time.Duration(p.rests))
		return false
	}
	return !p.working
}

// begin starts a paced window.
func (p *pacer) begin(s *Store) { p.working, p.began = true, s.time.now }

// end completes a window that wrote nothing, or whose copies are durable.
func (p *pacer) end(s *Store) {
	if !p.working {
		return
	}
	s.readClock()
	rest := max(s.time.now-p.began, 0)
	p.slow, rest = rest*restFactor > maxRest, rest*cmp.Or(p.factor, restFactor)
	p.working, p.rests = false, deadline(s.time.now+min(rest, maxRest))
	s.wakeAt(time.Duration(p.rests))
}

// copied completes a window once what is staged is durable.
func (p *pacer) copied(s *Store) {
	if p.working && s.durable < s.lsn && !s.stopped() {
		s.whenDurable(func(*outbox) { p.end(s) })
	} else {
		p.end(s)
	}
}

// resumeHousekeeping continues the work that proceed does not.
func (s *Store) resumeHousekeeping(out *outbox) error {
	if s.scrub.rewrite == nil { // a rewrite counts its steps as ticks
		if err := s.scrub.advance(s, out); err != nil {
			return err
		}
	}
	if err := s.defrag.seek(s, out); err != nil {
		return err
	}
	return s.compact.step(out, false)
}
