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

// ifNotExists reports whether the caller accepts an existing object. It does so only once, because
// the steps of an operation must not adopt objects that they were to create.
func (s *Session) ifNotExists() bool {
	return s.Repeat != nil && s.Repeat.IfNotExists && s.Repeat.take()
}

// ifExists is like ifNotExists, for removals that RemoveIfExists cannot check.
func (s *Session) ifExists() bool { return s.Repeat != nil && s.Repeat.IfExists && s.Repeat.take() }

func (r *Repeat) take() (first bool) {
	first, r.taken = !r.taken, true
	return first
}

func (s *Session) noteUnchanged() {
	if s.Repeat != nil {
		s.Repeat.Unchanged = true
	}
}

func (s *Session) noteChanged() {
	if s.Repeat != nil {
		s.Repeat.Changed = true
	}
}

// errAbsent means that the cluster has confirmed that an object does not exist. Unlike other errors of
// the kind NotFound, it is never about another object, such as the volume of a snapshot.
var errAbsent = status.Errorf(status.NotFound, "the object does not exist")

// lookedUp converts the result of a query that names only one object.
func lookedUp[T any](v T, err error) (T, error) {
	if status.Of(err) == status.NotFound {
		err = errAbsent
	}
	return v, err
}

// firstThat returns the first match in the result of a query, or errAbsent.
func firstThat[T any](all []T, err error, match func(T) bool) (none T, _ error) {
	if i := slices.IndexFunc(all, match); i >= 0 && err == nil {
		return all[i], nil
	}
	return none, cmp.Or(err, errAbsent)
}

var errUnfinished = errors.New("exists, but is incomplete")

func unfinished(what, why string) error {
	return status.Errorf(status.Conflict, "%s %w: %s; wait for the command or task that creates it, or remove it and retry", what, errUnfinished, why)
}

// ensure creates an object unless find returns it. find also compares it with the request. For an
// unfinished object create runs too, and either completes it or refuses.
func ensure[T any](s *Session, what string, find, create func() (T, error)) (T, error) {
	found, err := find()
	if errors.Is(err, errAbsent) || errors.Is(err, errUnfinished) {
		made, refusal := create()
		if status.Of(refusal) != status.Exists {
			return made, refusal
		}
		if found, err = find(); errors.Is(err, errAbsent) { // another name is taken
			return made, refusal
		}
	}
	if err == nil {
		s.noteUnchanged()
		s.Say("%s already exists", what)
	}
	return found, err
}

// ensureDone is ensure for an operation without a result.
func ensureDone(s *Session, what string, find, create func() error) error {
	_, err := ensure(s, what, func() (any, error) { return nil, find() }, func() (any, error) { return nil, create() })
	return err
}

// RemoveIfExists calls remove for those of the named objects that exist, and reports whether it may have
// changed something. If none exists it passes them all, so that a request that is invalid or
// not permitted still fails. permanent says that the request allows no undelete.
func (s *Session) RemoveIfExists(ctx context.Context, kind string, names []string, permanent bool, remove func(names []string) error) (changed bool, err error) {
	present, err := s.existing(ctx, kind, names)
	if err != nil {
		return false, err
	}
	absent := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(present, name) })
	if checkGone := objectKinds[kind].checkGone; checkGone != nil && len(absent) > 0 {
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
	if left, err := s.existing(ctx, kind, names); err != nil || len(left) > 0 {
		return changed, cmp.Or(err, refusal)
	}
	for _, name := range names {
		s.Say("%s %s does not exist", kind, name)
	}
	return changed, nil
}

func (s *Session) existing(ctx context.Context, kind string, names []string) (present []string, err error) {
	for _, name := range names {
		switch _, err := s.Fingerprint(ctx, Object{kind, name}); {
		case errors.Is(err, errAbsent):
		case err != nil:
			return nil, err
		case !slices.Contains(present, name):
			present = append(present, name)
		}
	}
	return present, nil
}

// observe calls change, and notes if that has left an object as it was.
func (s *Session) observe(ctx context.Context, o Object, change func() error) error {
	before, _ := s.Fingerprint(ctx, o) // without one, it counts as changed
	if err := change(); err != nil {
		return err
	}
	if after, err := s.Fingerprint(ctx, o); err == nil && after == before {
		s.noteUnchanged()
	}
	return nil
}

// keepIfSame is for operations that create or replace a record. It accepts has, and refuses to change it to want.
func (s *Session) keepIfSame(what string, has, want proto.Message) error {
	var d differences
	d.fields("", has, want)
	d.removed(has, want)
	return ensureDone(s, what, func() error { return d.err(what) }, nil)
}

// maxConflictRetries limits the retries after a concurrent change of the same VM.
const maxConflictRetries = 8
