// This file implements ETag and If-Match.

package api

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// taggedPaths maps the paths whose GET returns an ETag to their kind of object. Changing requests for
// these paths, and for those below them, accept If-Match.
var taggedPaths = map[string]string{
	"/volumes/{name}": "volume", "/vms/{name}": "VM", "/policies/{name}": "policy", "/repositories/{name}": "repository",
	"/hosts/{name}": "host", "/stores/{name}": "store", "/placement": "placement", "/retention": "retention",
}

// A conditional request waits this long for another one on the same object.
const (
	lockWait = 10 * time.Second
	lockPoll = 200 * time.Millisecond
)

func (o *op) taggedKind() string {
	for path, kind := range taggedPaths {
		if strings.HasPrefix(o.path+"/", path+"/") {
			return kind
		}
	}
	return ""
}

// setETag must be called before the object is read, so that the tag is never newer than the response.
func (o *op) setETag(ctx context.Context, w http.ResponseWriter, r *http.Request, s *admin.Session) error {
	if taggedPaths[o.path] == "" {
		return nil
	}
	tag, err := s.Fingerprint(ctx, admin.Object{Kind: taggedPaths[o.path], Name: r.PathValue("name")})
	if errors.Is(err, status.Unavailable) { // the operation explains other errors better
		return err
	}
	if err == nil {
		w.Header().Set("ETag", strconv.Quote(tag))
	}
	return nil
}

// notStarted is the error of a request that was refused before its operation began.
type notStarted struct {
	error
	code int // the HTTP status; 0: that of the error's kind
}

func (e notStarted) Unwrap() error { return e.error }

// requireMatch makes o run only if its object has one of the tags. It locks the object in the metadata
// meanwhile, so that of two such requests, on any nodes, the second sees what the first has done.
func (o *op) requireMatch(r *http.Request, header []string) error {
	object, run := admin.Object{Kind: o.taggedKind(), Name: r.PathValue("name")}, o.run
	if object.Kind == "" {
		return status.Errorf(status.Invalid, "this operation has no object with an ETag: omit If-Match")
	}
	tags := strings.FieldsFunc(strings.Join(header, ","), func(r rune) bool { return r == ',' || r == ' ' || r == '\t' })
	for i, tag := range tags { // a proxy that compresses responses marks their tags as weak
		tags[i] = strings.TrimPrefix(tag, "W/")
	}
	o.run = func(ctx context.Context, s *admin.Session, in any) (any, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var tag string
		unlock, err := lockObject(ctx, s, object, cancel)
		if err == nil {
			defer unlock()
			tag, err = s.Fingerprint(ctx, object)
		}
		switch {
		case err != nil && status.Of(err) != status.NotFound:
			return nil, notStarted{error: err}
		case err != nil || !slices.Contains(tags, "*") && !slices.Contains(tags, strconv.Quote(tag)):
			return nil, notStarted{status.Errorf(status.Conflict, "If-Match does not match, because the %s has changed or does not exist: "+
				"read it again, and send its ETag with the quotes", object.Kind), http.StatusPreconditionFailed}
		}
		return run(ctx, s, in)
	}
	return nil
}

// lockObject waits for an object's lock. It calls lost if the lock may expire before it is released.
func lockObject(ctx context.Context, s *admin.Session, o admin.Object, lost func()) (unlock func(), err error) {
	switch o.Kind { // these have several names
	case "volume":
		o.Name, err = s.Meta.ResolveVolume(ctx, o.Name)
	case "store":
		var st *pb.Store
		st, err = s.Stores().Find(ctx, o.Name)
		o.Name = hex.EncodeToString(st.GetId())
	}
	if err != nil {
		return nil, err
	}
	op := &pb.LockObject{Kind: o.Kind, Name: o.Name, Attempt: []byte(rand.Text())}
	send := func(ctx context.Context) error { return s.LockObject(ctx, op) }
	err = send(ctx)
	for began := time.Now(); status.Of(err) == status.Held && time.Since(began) < lockWait && linux.Sleep(ctx, lockPoll) == nil; {
		err = send(ctx)
	}
	if err != nil {
		return nil, err
	}
	stop := keepLease(ctx, send, lost)
	return func() {
		stop()
		op.Release = true
		_ = send(ctx) // otherwise the lock expires
	}, nil
}
