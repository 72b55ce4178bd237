// This file gives the store the time, for sharing the disk (fair_queue.go, rests.go and copy_pressure.go).

package store

import "time"

// Clock is finer than the ticks of Step.
type Clock interface {
	// Now returns the wall-clock time, which may jump.
	Now() time.Duration
	// After calls f after d, but not before After has returned.
	After(d time.Duration, f func())
}

// timing is the store's view of its Clock.
type timing struct {
	now   time.Duration // as of the last readClock
	alarm time.Duration // of the earliest timer; 0 if none is set
}

// deadline is a point in time.
type deadline time.Duration

// ahead reports whether d is still to come. It is not if it is further away than it can have been set,
// which means that the clock has jumped back.
func (d deadline) ahead(now, most time.Duration) bool {
	return now < time.Duration(d) && time.Duration(d)-now <= most
}

func (s *Store) readClock() {
	if s.cfg.Clock != nil {
		s.time.now = s.cfg.Clock.Now()
	}
}

// clockNow is for work without the lock. It returns 0 without a Clock.
func (s *Store) clockNow() time.Duration {
	if s.cfg.Clock == nil {
		return 0
	}
	return s.cfg.Clock.Now()
}

// wakeAt resumes waiting writes and background work at a time.
func (s *Store) wakeAt(at time.Duration) {
	if s.time.alarm != 0 && s.time.alarm <= at {
		return
	}
	s.time.alarm = at
	s.cfg.Clock.After(at-s.time.now, func() { s.wake(at) })
}

func (s *Store) wake(alarm time.Duration) {
	var out outbox
	s.mu.Lock()
	if s.time.alarm == alarm && !s.stopped() {
		s.time.alarm = 0
		s.readClock()
		s.releaseCopies(&out)
		if err := s.resumeHousekeeping(&out); err != nil {
			s.fail(err, &out)
		}
		s.proceed(&out)
	}
	s.unlock(&out)
}
