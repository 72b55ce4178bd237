// This file defines an API operation, and how a request is decoded, authorized and dispatched to
// it.

package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// op is one operation of the API.
type op struct {
	method, path string
	name         string // operation ID, in the OpenAPI document and in /me
	summary      string // one-line description
	requires     []rpc  // the cluster calls that it makes; the caller must be allowed all of them
	in, out      reflect.Type
	command      func(in any) []string // builds the equivalent command line
	run          func(ctx context.Context, s *admin.Session, in any) (any, error)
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
	return op{method: method, path: path, name: name, summary: does, requires: asks, in: reflect.TypeFor[In](), out: reflect.TypeFor[Out](),
		command: func(in any) []string { return command(*in.(*In)) },
		run:     func(ctx context.Context, s *admin.Session, in any) (any, error) { return run(ctx, s, *in.(*In)) }}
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

// plainFlag matches a flag that needs no shell quoting.
var plainFlag = regexp.MustCompile(`^--?[a-z][a-z0-9-]*(=[\w.-]+)?$`)

// sizeWord formats a size as a command-line argument, such as 10G.
func sizeWord(n uint64) string {
	for i, unit := range []string{"T", "G", "M", "K"} {
		if shift := 40 - 10*i; n > 0 && n%(1<<shift) == 0 {
			return fmt.Sprint(n>>shift) + unit
		}
	}
	return fmt.Sprint(n)
}

// commandLine returns the equivalent command, quoted for a shell.
func (o *op) commandLine(in any) string {
	words := append([]string{"cairn"}, o.command(in)...)
	for i, w := range words {
		if !plainFlag.MatchString(w) {
			words[i] = ids.ShellWord(w)
		}
	}
	return strings.Join(words, " ")
}

// session returns an admin session that uses the caller's credential.
func session(who *caller, say func(string, ...any), progress func(string, int64) admin.Progress) *admin.Session {
	return &admin.Session{Meta: who.meta, Who: "console", Say: say, Progress: progress}
}

// serveOp handles a request for an operation.
func (s *Server) serveOp(w http.ResponseWriter, r *http.Request, o op) {
	who := s.authenticate(w, r)
	if who == nil {
		return
	}
	in := reflect.New(o.in).Interface()
	if err := errors.Join(o.allowed(who.peer), parseRequest(r, in)); err != nil {
		writeError(w, err)
		return
	}
	if err := o.resolveVolume(r.Context(), who, in); err != nil {
		writeError(w, err)
		return
	}
	if in, is := in.(configured); is {
		if err := in.configure(s); err != nil {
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
	out, err := o.run(ctx, sess, in)
	if err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusOK, out)
}

// resolveVolume replaces id:N in a volume's path by its name, except for the operations that
// find deleted volumes too.
func (o *op) resolveVolume(ctx context.Context, who *caller, in any) error {
	if !strings.HasPrefix(o.path, "/volumes/{name}") || o.name == "volume" || o.name == "undeleteVolume" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	name := in.(interface{ pathName() *string }).pathName()
	resolved, err := who.meta.ResolveVolume(ctx, *name)
	*name = resolved
	return err
}

func (n *named) pathName() *string { return &n.Name }

// parseRequest fills in the fields tagged `path` or `query` from the URL, and the others from the
// body.
func parseRequest(r *http.Request, in any) error {
	if r.Method != http.MethodGet {
		if err := decode(r, in); err != nil {
			return err
		}
	}
	v := reflect.ValueOf(in).Elem()
	for _, f := range reflect.VisibleFields(v.Type()) {
		text := ""
		switch {
		case f.Tag.Get("path") != "":
			text = r.PathValue(f.Tag.Get("path"))
		case f.Tag.Get("query") != "":
			text = r.URL.Query().Get(f.Tag.Get("query"))
		}
		if text == "" {
			continue
		}
		if err := setField(v.FieldByIndex(f.Index), text); err != nil {
			return status.Errorf(status.Invalid, "%q is not a valid value for %s", text, f.Tag.Get("path")+f.Tag.Get("query"))
		}
	}
	return nil
}

func setField(f reflect.Value, text string) error {
	switch f.Kind() {
	case reflect.String:
		f.SetString(text)
	case reflect.Bool:
		b, err := strconv.ParseBool(text)
		f.SetBool(b)
		return err
	case reflect.Uint64, reflect.Uint32:
		n, err := strconv.ParseUint(text, 10, f.Type().Bits())
		f.SetUint(n)
		return err
	default:
		return strconv.ErrSyntax
	}
	return nil
}

// decode reads a JSON body. An empty body is equivalent to {}.
func decode(r *http.Request, in any) error {
	if r.ContentLength == 0 {
		return nil
	}
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return status.Errorf(status.Invalid, "the body must be JSON, with Content-Type: application/json")
	}
	dec := json.NewDecoder(r.Body)
	dec.DisallowUnknownFields()
	err := dec.Decode(in)
	if err == nil && dec.More() {
		err = errors.New("unexpected data after the JSON value")
	}
	var big *http.MaxBytesError
	switch {
	case errors.As(err, &big):
		return status.Errorf(status.TooBig, "the request body exceeds the limit of %s", ids.FormatSize(maxBody))
	case err != nil && !errors.Is(err, io.EOF):
		return status.Errorf(status.Invalid, "the body does not match the schema in openapi.json: %w", err)
	}
	return nil
}
