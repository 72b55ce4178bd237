// This file lets callers repeat an operation that creates or removes something.

package admin

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/status"
)

// Repeat says how one operation treats work that is done already, and receives what it has found.
type Repeat struct {
	IfNotExists bool // an object that exists with the requested settings is a success
	IfExists    bool // so is the removal of one that does not exist

	Unchanged bool // the operation has found nothing to do
	Changed   bool // it has changed something that no Fingerprint shows

	taken bool
}

// IfNotExists reports whether the caller accepts an existing object. It does so only once, because
// the steps of an operation must not adopt objects that they were to create.
func (s *Session) IfNotExists() bool {
	return s.Repeat != nil && s.Repeat.IfNotExists && s.Repeat.take()
}

// IfExists is like IfNotExists, for removals that RemoveIfExists cannot check.
func (s *Session) IfExists() bool { return s.Repeat != nil && s.Repeat.IfExists && s.Repeat.take() }

func (r *Repeat) take() (first bool) {
	first, r.taken = !r.taken, true
	return first
}

func (s *Session) NoteUnchanged() {
	if s.Repeat != nil {
		s.Repeat.Unchanged = true
	}
}

func (s *Session) NoteChanged() {
	if s.Repeat != nil {
		s.Repeat.Changed = true
	}
}

// ErrAbsent means that the cluster has confirmed that an object does not exist. Unlike other errors of
// the kind NotFound, it is never about another object, such as the volume of a snapshot.
var ErrAbsent = status.Errorf(status.NotFound, "the object does not exist")

// LookedUp converts the result of a query that names only one object.
func LookedUp[T any](v T, err error) (T, error) {
	if status.Of(err) == status.NotFound {
		err = ErrAbsent
	}
	return v, err
}

// FirstThat returns the first match in the result of a query, or ErrAbsent.
func FirstThat[T any](all []T, err error, match func(T) bool) (none T, _ error) {
	if i := slices.IndexFunc(all, match); i >= 0 && err == nil {
		return all[i], nil
	}
	return none, cmp.Or(err, ErrAbsent)
}

var errUnfinished = errors.New("exists, but is incomplete")

func Unfinished(what, why string) error {
	return status.Errorf(status.Conflict, "%s %w: %s; wait for the command or task that creates it, or remove it and retry", what, errUnfinished, why)
}

// Ensure creates an object unless find returns it. find also compares it with the request. For an
// unfinished object create runs too, and either completes it or refuses.
func Ensure[T any](s *Session, what string, find, create func() (T, error)) (T, error) {
	found, err := find()
	if errors.Is(err, ErrAbsent) || errors.Is(err, errUnfinished) {
		made, refusal := create()
		if status.Of(refusal) != status.Exists {
			return made, refusal
		}
		if found, err = find(); errors.Is(err, ErrAbsent) { // another name is taken
			return made, refusal
		}
	}
	if err == nil {
		s.NoteUnchanged()
		s.Say("%s already exists", what)
	}
	return found, err
}

// EnsureDone is ensure for an operation without a result.
func EnsureDone(s *Session, what string, find, create func() error) error {
	_, err := Ensure(s, what, func() (any, error) { return nil, find() }, func() (any, error) { return nil, create() })
	return err
}

// RemoveIfExists calls remove for those of the named objects that exist, and reports whether it may have
// changed something. If none exists it passes them all, so that a request that is invalid or
// not permitted still fails. permanent says that the request allows no undelete.
func (s *Session) RemoveIfExists(ctx context.Context, kind string, names []string, permanent bool, remove func(names []string) error) (changed bool, err error) {
	present, err := s.Existing(ctx, kind, names)
	if err != nil {
		return false, err
	}
	absent := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(present, name) })
	if checkGone := ObjectKinds[kind].CheckGone; checkGone != nil && len(absent) > 0 {
		if err := checkGone(ctx, s, absent, permanent); err != nil {
			return false, err
		}
	}
	if changed = len(present) > 0; changed {
		names = present
	}
	refusal := remove(slices.Clone(names))
	if status.Of(refusal) != status.NotFound {
		return true, refusal
	}
	if left, err := s.Existing(ctx, kind, names); err != nil || len(left) > 0 {
		return changed, cmp.Or(err, refusal)
	}
	for _, name := range names {
		s.Say("%s %s does not exist", kind, name)
	}
	return changed, nil
}

func (s *Session) Existing(ctx context.Context, kind string, names []string) (present []string, err error) {
	for _, name := range names {
		switch _, err := s.Fingerprint(ctx, Object{kind, name}); {
		case errors.Is(err, ErrAbsent):
		case err != nil:
			return nil, err
		case !slices.Contains(present, name):
			present = append(present, name)
		}
	}
	return present, nil
}

// Observe calls change, and notes if that has left an object as it was.
func (s *Session) Observe(ctx context.Context, o Object, change func() error) error {
	before, _ := s.Fingerprint(ctx, o) // without one, it counts as changed
	if err := change(); err != nil {
		return err
	}
	if after, err := s.Fingerprint(ctx, o); err == nil && after == before {
		s.NoteUnchanged()
	}
	return nil
}

// KeepIfSame is for operations that create or replace a record. It accepts has, and refuses to change it to want.
func (s *Session) KeepIfSame(what string, has, want proto.Message) error {
	var d Differences
	d.Fields("", has, want)
	d.Removed(has, want)
	return EnsureDone(s, what, func() error { return d.Err(what) }, nil)
}

// MaxConflictRetries limits the retries after a concurrent change of the same VM.
const MaxConflictRetries = 8
