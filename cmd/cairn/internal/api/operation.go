// This file defines an API operation, and how a request is authorized and dispatched to it.

package api

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// op is one operation of the API.
type op struct {
	method, path string
	name         string // operation ID, in the OpenAPI document and in /me
	summary      string // one-line description
	requires     []rpc  // the cluster calls that it makes; the caller must be allowed all of them
	in, out      reflect.Type
	repeats      func() request.Repeats // as the input declares
	command      func(in any) []string  // builds the equivalent command line
	run          func(ctx context.Context, s *admin.Session, in any) (any, error)

	header http.Header // in a request's copy: what run adds to the response
}

// none is the input or output of an operation that has none.
type none struct{}

// Timeouts of read-only operations and of tasks.
const (
	readWait = 30 * time.Second
	taskWait = 24 * time.Hour
)

// get defines a read-only operation.
func get[In, Out any](path, name, does string, asks []rpc, command func(In) []string, run func(context.Context, *admin.Session, In) (Out, error)) op {
	return newOp("GET", path, name, does, asks, command, run)
}

// mutate defines an operation that changes something and runs as a task.
func mutate[In, Out any](method, path, name, does string, asks []rpc, command func(In) []string, run func(context.Context, *admin.Session, In) (Out, error)) op {
	return newOp(method, path, name, does, asks, command, run)
}

func newOp[In, Out any](method, path, name, does string, asks []rpc, command func(In) []string, run func(context.Context, *admin.Session, In) (Out, error)) op {
	repeats := sync.OnceValue(func() request.Repeats { // every command would pay for it at its start
		r, _ := request.RepeatsOf(reflect.TypeFor[In]())
		return r
	})
	return op{method: method, path: path, name: name, summary: does, requires: asks, in: reflect.TypeFor[In](), out: reflect.TypeFor[Out](), repeats: repeats,
		command: func(in any) []string { return command(*in.(*In)) },
		run: func(ctx context.Context, s *admin.Session, in any) (any, error) {
			out, err := run(ctx, s, *in.(*In))
			if status.Of(err) == status.Invalid {
				err = status.New(status.Invalid, request.FieldNames(reflect.TypeFor[In](), status.Plain(err)))
			}
			return out, err
		}}
}

// allowed returns an error if p may not run the operation, according to the cluster's own access
// rules.
func (o *op) allowed(p keyring.Peer) error {
	if len(o.requires) == 0 {
		return status.Errorf(status.Permission, "this operation is not permitted to any user")
	}
	var errs []error
	for _, a := range o.requires {
		errs = append(errs, access.Check(p, a.method, a.req))
	}
	return errors.Join(errs...)
}

// session returns an admin session that uses the caller's credential.
func session(who *caller, say func(string, ...any), progress func(string, int64) admin.Progress) *admin.Session {
	return &admin.Session{Meta: who.meta, Who: access.Who(who.peer, "console"), Say: say, Progress: progress}
}

// serveOp handles a request for an operation.
func (s *Server) serveOp(w http.ResponseWriter, r *http.Request, o op) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	in := reflect.New(o.in).Interface()
	body := recordBody(r, in)
	if err := errors.Join(o.allowed(who.peer), parseRequest(r, in)); err != nil {
		writeError(w, err)
		return
	}
	if err := s.prepareRepeats(r, who, &o, in, body.Bytes()); err != nil {
		writeError(w, err)
		return
	}
	if in, is := in.(configured); is {
		if err := in.configure(s); err != nil {
			writeError(w, err)
			return
		}
	}
	if in, is := in.(upload); is {
		if err := in.receive(w, r, who); err != nil {
			writeError(w, err)
			return
		}
	}
	if o.method != http.MethodGet {
		s.runTask(w, r, who, o, in)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), readWait)
	defer cancel()
	sess := session(who, func(string, ...any) {}, nil)
	if who.seesAll() {
		sess.Conns = s.conns
	}
	if err := o.setETag(ctx, w, r, sess); err != nil {
		writeError(w, err)
		return
	}
	out, err := o.run(ctx, sess, in)
	if err != nil {
		writeError(w, err)
		return
	}
	writeResult(w, r, out)
}

// resolveVolume replaces id:N in a volume's path by its name, except for the operations that
// find deleted volumes too.
func (o *op) resolveVolume(ctx context.Context, who *caller, in any) error {
	if !strings.HasPrefix(o.path, "/volumes/{name}") || o.name == "volume" || o.name == "undeleteVolume" || o.name == "purgeVolume" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	for option := range request.Options(in) {
		if option.Tag.Get("path") == "name" {
			resolved, err := who.meta.ResolveVolume(ctx, option.Value.String())
			option.Value.SetString(resolved)
			return err
		}
	}
	return nil
}
