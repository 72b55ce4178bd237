// Package retry repeats failed work with backoff, and lists the work that is still failing.
//
// A Backoff computes the pauses of any loop.
//
// A Set schedules the pauses and keeps the last error of each piece of work for status reports. It
// starts no goroutines and does not decide which errors are final: the work returns nil for those.
package retry

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// pauses spaces the attempts of a Set.
var pauses = Backoff{First: 200 * time.Millisecond, Max: 10 * time.Second}

// Work names a piece of work, such as attaching the volume "db".
type Work struct{ Kind, Name string }

// Failure is work that has not succeeded yet.
type Failure struct {
	Work
	Err   error     // of the last attempt
	Since time.Time // the first attempt
}

// Set holds the failed work of one process. It is safe for concurrent use.
type Set struct {
	log *slog.Logger

	mu       sync.Mutex // guards the fields below
	failures map[Work]Failure
	notes    map[Work]note
	wake     chan struct{} // closed and replaced by Wake
}

// NewSet returns an empty set.
func NewSet(log *slog.Logger) *Set {
	return &Set{log: log, failures: map[Work]Failure{}, notes: map[Work]note{}, wake: make(chan struct{})}
}

// Try makes the first attempt. If that fails, the work is listed, and the caller must call the
// returned function, which repeats the work until it succeeds or ctx ends. Nil: the work is done.
func (s *Set) Try(ctx context.Context, w Work, do func() error) (repeat func()) {
	woken := s.woken()
	if s.attempt(ctx, w, do) {
		return nil
	}
	return func() {
		for pause := pauses.First; ; pause = pauses.Next(pause) {
			select {
			case <-time.After(pause):
			case <-woken:
			case <-ctx.Done():
				s.forget(w)
				return
			}
			if woken = s.woken(); s.attempt(ctx, w, do) {
				return
			}
		}
	}
}

// Run does the work until it succeeds or ctx ends.
func (s *Set) Run(ctx context.Context, w Work, do func() error) {
	if repeat := s.Try(ctx, w, do); repeat != nil {
		repeat()
	}
}

// attempt reports whether the work is over. An error is logged when it differs from the last one.
func (s *Set) attempt(ctx context.Context, w Work, do func() error) (over bool) {
	err := do()
	if err == nil || ctx.Err() != nil {
		if s.forget(w) && err == nil {
			s.log.Info("stopped retrying", "kind", w.Kind, "name", w.Name)
		}
		return true
	}
	s.mu.Lock()
	last, again := s.failures[w]
	if !again {
		last.Since = time.Now()
	}
	s.failures[w] = Failure{w, err, last.Since}
	s.mu.Unlock()
	if !again || last.Err.Error() != err.Error() {
		s.log.Warn("operation failed and will be retried", "kind", w.Kind, "name", w.Name, "err", err)
	}
	return false
}

func (s *Set) forget(w Work) (listed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, listed = s.failures[w]
	delete(s.failures, w)
	return listed
}

func (s *Set) woken() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wake
}

// Wake ends all pauses, because a cause of failures may be gone.
func (s *Set) Wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.wake)
	s.wake = make(chan struct{})
}

// Err returns the last error of a piece of work, or nil if it is not being retried.
func (s *Set) Err(w Work) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failures[w].Err
}

// Failures lists the work that is being retried, and the notes, by kind and name.
func (s *Set) Failures() []Failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.AppendSeq(s.noted(), maps.Values(s.failures))
	slices.SortFunc(all, func(a, b Failure) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) })
	return all
}
