// This file implements ETag, If-Match and Cairn-Seen.

package api

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/status"
)

// seenHeader is If-Match with a shared lock. A dialog's slow request, such as a shutdown, must not
// hold up the next one, such as a forced stop.
const seenHeader = "Cairn-Seen"

// taggedPaths maps the paths of objects that have an ETag to their kind. Changing requests for
// these paths, and for those below them, can be conditional.
var taggedPaths = map[string]string{
	"/volumes/{name}": "volume", "/vms/{name}": "VM", "/policies/{name}": "policy", "/repositories/{name}": "repository",
	"/hosts/{name}": "host", "/stores/{name}": "store", "/users/{name}": "account", "/placement": "placement", "/retention": "retention", "/compression": "compression",
	"/standbys/{name}": "standby", "/images/{name}": "image", "/tenants/{name}": "tenant", "/networks/{name}": "network", "/notification-targets/{name}": "notification target",
	"/volumes/{name}/snapshots/{snapshot}": "snapshot", "/vms/{name}/snapshots/{snapshot}": "VM snapshot",
}

// taggedKind returns the kind of the innermost object in o's path, or "".
func (o *op) taggedKind() string {
	longest := ""
	for path := range taggedPaths {
		if strings.HasPrefix(o.path+"/", path+"/") && len(path) > len(longest) {
			longest = path
		}
	}
	return taggedPaths[longest]
}

func (o *op) taggedObject(r *http.Request) admin.Object {
	object := admin.Object{Kind: o.taggedKind(), Name: r.PathValue("name")}
	if snapshot := r.PathValue("snapshot"); snapshot != "" {
		object.Name += "@" + snapshot
	}
	return object
}

// setETag must be called before the object is read, so that the tag is never newer than the response.
func (o *op) setETag(ctx context.Context, w http.ResponseWriter, r *http.Request, s *admin.Session) error {
	if taggedPaths[o.path] == "" {
		return nil
	}
	tag, err := s.Fingerprint(ctx, o.taggedObject(r))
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

// requireMatch makes o run only if its object has one of the tags in a header.
func (o *op) requireMatch(r *http.Request, header string) error {
	object, run := o.taggedObject(r), o.run
	if object.Kind == "" {
		return status.Errorf(status.Invalid, "this operation has no object with an ETag: omit %s", header)
	}
	tags := strings.FieldsFunc(strings.Join(r.Header.Values(header), ","), func(r rune) bool { return r == ',' || r == ' ' || r == '\t' })
	for i, tag := range tags { // a proxy that compresses responses marks their tags as weak
		tags[i] = strings.Trim(strings.TrimPrefix(tag, "W/"), `"`)
	}
	o.run = func(ctx context.Context, s *admin.Session, in any) (any, error) {
		ctx, unlock, err := s.LockIfMatches(ctx, object, tags, header == seenHeader)
		switch {
		case err != nil:
			return nil, notStarted{error: err}
		case unlock == nil:
			return nil, notStarted{status.Errorf(status.Conflict, "%s does not match, because the %s has changed or does not exist: "+
				"read it again, and send its ETag", header, object.Kind), http.StatusPreconditionFailed}
		}
		defer unlock()
		return run(ctx, s, in)
	}
	return nil
}
