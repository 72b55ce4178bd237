// This file makes a change conditional on the version of its object that the caller has seen.

package admin

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A conditional change waits this long for another one on the same object.
const (
	lockWait = 10 * time.Second
	lockPoll = 200 * time.Millisecond
)

// AnyTag matches every object that exists.
const AnyTag = "*"

// matches reports whether an object has one of the tags. A snapshot also matches those of its volume or VM.
func (s *Session) matches(ctx context.Context, o Object, tags []string) (bool, error) {
	for _, o := range slices.Compact([]Object{o.whole(), o}) {
		tag, err := s.Fingerprint(ctx, o)
		if status.Of(err) == status.NotFound {
			return false, nil
		}
		if err != nil || slices.Contains(tags, tag) || slices.Contains(tags, AnyTag) {
			return err == nil, err
		}
	}
	return false, nil
}

// Seen is the condition of a request whose path does not name the object that it changes.
type Seen struct {
	ETag string `json:"etag,omitempty" flag:"if-match" doc:"do nothing unless the object that is changed still has this etag"`
}

// CheckSeen refuses unless there is no condition, or one object of one of the kinds is named and matches it.
// It takes no lock, so the caller looks the object up first, and then acts on its id.
func (s *Session) CheckSeen(ctx context.Context, seen Seen, names []string, kinds ...string) error {
	if seen.ETag == "" {
		return nil
	} else if len(names) != 1 {
		return status.Errorf(status.Invalid, "an etag applies to one object: name exactly one")
	}
	for _, kind := range kinds {
		if matches, err := s.matches(ctx, Object{kind, names[0]}, []string{strings.Trim(seen.ETag, `"`)}); matches || err != nil {
			return err
		}
	}
	return errChanged(names[0])
}

// whole returns the volume or VM of a snapshot, or else o.
func (o Object) whole() Object {
	if parent := ObjectKinds[o.Kind].Parent; parent != "" {
		name, _ := ids.ParseName(o.Name)
		return Object{parent, name}
	}
	return o
}

// LockIfMatches waits for an object's lock, and keeps it if the object matches. Of two conditional changes, on any
// machines, the second therefore sees what the first has done. The returned context ends if the lock may expire.
// Until unlock, no other object can take the name. A shared lock does only that, and waits for nobody.
// unlock is nil if the object does not match.
func (s *Session) LockIfMatches(ctx context.Context, o Object, tags []string, shared bool) (_ context.Context, unlock func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	release, err := s.lock(ctx, o, shared, cancel)
	if err != nil {
		if cancel(); status.Of(err) == status.NotFound {
			err = nil
		}
		return nil, nil, err
	}
	unlock = func() {
		release()
		cancel()
	}
	if matches, err := s.matches(ctx, o, tags); !matches {
		unlock()
		return nil, nil, err
	}
	return context.WithValue(ctx, tagsKey{}, tags), unlock, nil
}

type tagsKey struct{}

// CheckAgain repeats the check of LockIfMatches, if ctx came from there. It is for a standby, whose
// name comes from another cluster and so cannot be reserved. Like CheckSeen, it follows the lookup.
func (s *Session) CheckAgain(ctx context.Context, o Object) error {
	tags, conditional := ctx.Value(tagsKey{}).([]string)
	if !conditional {
		return nil
	}
	if matches, err := s.matches(ctx, o, tags); matches || err != nil {
		return err
	}
	return errChanged(o.Name)
}

func errChanged(name string) error {
	return status.Errorf(status.Conflict, "%s has changed or does not exist, so nothing was done: look at it again, and give its present etag", name)
}

// mayPass reports whether a lock was refused because of another request or an election.
func mayPass(err error) bool {
	return slices.Contains([]status.Kind{status.Held, status.Unavailable, status.Unknown}, status.Of(err))
}

// lock calls lost if the lock may expire before it is released.
func (s *Session) lock(ctx context.Context, o Object, shared bool, lost func()) (unlock func(), err error) {
	_, snapshot := ids.ParseName(o.Name)
	if o == o.whole() {
		snapshot = ""
	}
	switch o = o.whole(); o.Kind { // these have several names
	case "volume", "image":
		o.Kind = "volume"
		o.Name, err = s.Meta.ResolveVolume(ctx, o.Name)
	case "store":
		var st *pb.StoreState
		st, err = s.FindStore(ctx, o.Name)
		o.Name = hex.EncodeToString(st.GetStore().GetId())
	}
	if err != nil {
		return nil, err
	}
	op := &pb.LockObject{Kind: o.Kind, Name: o.Name, Snapshot: snapshot, Shared: shared, Attempt: []byte(rand.Text())}
	send := func(ctx context.Context) error {
		_, err := s.sendLease(ctx, &pb.Command{Op: &pb.Command_LockObject{LockObject: op}})
		return err
	}
	err = send(ctx)
	for began := time.Now(); mayPass(err) && time.Since(began) < lockWait && linux.Sleep(ctx, lockPoll) == nil; {
		err = send(ctx)
	}
	if shared && status.Of(err) == status.Unsupported {
		return func() {}, nil // the upgrade is not finished
	} else if err != nil {
		return nil, err
	}
	stop := KeepLease(ctx, send, lost)
	return func() {
		stop()
		op.Release = true
		_ = send(ctx) // otherwise the lock expires
	}, nil
}
