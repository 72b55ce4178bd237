// This file lists faults whose owners handle them on their own schedule.

package retry

import (
	"fmt"
	"maps"
	"strings"
	"time"
)

const (
	failingAfter = time.Minute     // shorter failures are not listed
	failingUntil = 5 * time.Minute // after the last attempt; the work may no longer be needed
	remembered   = 24 * time.Hour  // after a fault was made good
	maxNotes     = 1000            // further ones are dropped until Failures finds that some have expired
)

// note is a failure that is listed for a period.
type note struct {
	Failure
	from, until time.Time
}

// Note records the outcome of an attempt at work that the caller repeats itself. Failures lists the
// work while it keeps failing. Note does nothing to a nil Set.
func (s *Set) Note(w Work, err error) { s.note(w, err, failingAfter, failingUntil) }

// Remember lists a fault for a day, or until it is called without one. It suits a fault that was made good, such
// as by a repair of data, and work that is seldom repeated.
func (s *Set) Remember(w Work, what error) { s.note(w, what, 0, remembered) }

func (s *Set) note(w Work, err error, after, until time.Duration) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		delete(s.notes, w)
		return
	}
	now := time.Now()
	n, again := s.notes[w]
	if !again && len(s.notes) >= maxNotes {
		return
	}
	if now.After(n.until) {
		n = note{Failure: Failure{Work: w, Since: now}, from: now.Add(after)}
	}
	n.Err, n.until = err, now.Add(until)
	s.notes[w] = n
}

// Lines returns a line for each of Failures. It suits kinds that are phrases, in which $name stands for the name.
func (s *Set) Lines() string {
	var b strings.Builder
	for _, f := range s.Failures() {
		fmt.Fprintf(&b, "%s: %s\n", strings.ReplaceAll(f.Kind, "$name", f.Name), strings.ReplaceAll(f.Err.Error(), "\n", "; "))
	}
	return b.String()
}

// noted returns the notes to list. The caller must hold s.mu.
func (s *Set) noted() (out []Failure) {
	now := time.Now()
	maps.DeleteFunc(s.notes, func(_ Work, n note) bool { return now.After(n.until) })
	for _, n := range s.notes {
		if !now.Before(n.from) {
			out = append(out, n.Failure)
		}
	}
	return out
}
