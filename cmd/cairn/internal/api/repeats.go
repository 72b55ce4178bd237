// This file adds ifNotExists, ifExists, If-Match and Idempotency-Key to the operations.

package api

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

var pathParameter = lazy.Regexp(`\{\w+\}`)

// Headers of responses.
const (
	changedHeader  = "Cairn-Changed"
	replayedHeader = "Idempotent-Replayed"
)

// runFunc carries out an operation.
type runFunc = func(ctx context.Context, s *admin.Session, in any) (any, error)

// repeatParameter returns the query parameter with which an operation accepts work that is done already, or "".
func (o *op) repeatParameter() string {
	switch {
	case o.repeats().Removes:
		return "ifExists"
	case o.repeats().Creates:
		return "ifNotExists"
	}
	return ""
}

// recordBody returns a buffer that receives the body of r as it is read, unless it is an upload.
func recordBody(r *http.Request, in any) *bytes.Buffer {
	body := &bytes.Buffer{}
	if _, is := in.(upload); !is {
		r.Body = io.NopCloser(io.TeeReader(r.Body, body))
	}
	return body
}

// prepareRepeats makes o, which is one request's copy, honour that request's conditions. They are checked
// within its task, so that they hold for as long as it runs. It also resolves id:N.
func (s *Server) prepareRepeats(r *http.Request, who *caller, o *op, in any, body []byte) error {
	text := r.URL.Query().Get(o.repeatParameter())
	tolerant, err := strconv.ParseBool(text)
	if err != nil && r.URL.Query().Has(o.repeatParameter()) {
		return status.Errorf(status.Invalid, "%.40q is not a valid value for %s: use true or false", text, o.repeatParameter())
	}
	keys := r.Header.Values("Idempotency-Key")
	conditions := slices.DeleteFunc([]string{seenHeader, "If-Match"}, func(h string) bool { return r.Header.Values(h) == nil })
	if o.method == http.MethodGet || !tolerant && keys == nil && len(conditions) == 0 {
		return o.resolveVolume(r.Context(), who, in)
	}
	run := o.run
	o.header = http.Header{}
	o.run = func(ctx context.Context, s *admin.Session, in any) (any, error) {
		if err := o.resolveVolume(ctx, who, in); err != nil { // the first attempt may have removed the volume
			return nil, err
		}
		return run(ctx, s, in)
	}
	if tolerant {
		o.tolerate(r)
	}
	for _, header := range conditions {
		if err := o.requireMatch(r, header); err != nil {
			return err
		}
	}
	if keys == nil {
		return nil
	}
	if _, is := in.(upload); is {
		return status.Errorf(status.Invalid, "an upload cannot have an Idempotency-Key, because its content is not compared: use ifNotExists=true")
	}
	k, err := s.newIdempotencyKey(r, who, keys, body)
	if err == nil {
		o.run = k.once(o.run, o.header)
	}
	return err
}

// tolerate applies ifExists or ifNotExists.
func (o *op) tolerate(r *http.Request) {
	removes, object := o.repeats().Removes, o.removedObject(r)
	run, command, flag := o.run, o.command, "--if-not-exists"
	if removes {
		flag = "--if-exists"
	}
	o.command = func(in any) []string {
		words := command(in)
		return slices.Insert(words, slices.Index(append(words, "--"), "--"), flag)
	}
	o.run = func(ctx context.Context, s *admin.Session, in any) (out any, err error) {
		var changed bool
		if object.Kind == "" {
			s.Repeat = &admin.Repeat{IfExists: removes, IfNotExists: !removes}
			out, err = run(ctx, s, in)
			changed = !s.Repeat.Unchanged
		} else {
			changed, err = s.RemoveIfExists(ctx, object.Kind, []string{object.Name}, isPermanent(in), func([]string) (err error) {
				if out, err = run(ctx, s, in); err != nil {
					out = emptyResult(o.out)
				}
				return err
			})
		}
		if err == nil {
			o.header.Set(changedHeader, strconv.FormatBool(changed))
		}
		return out, err
	}
}

// removedObject returns the object that the parameters of r's path name, if o removes one of a known kind.
func (o *op) removedObject(r *http.Request) admin.Object {
	if !o.repeats().Removes {
		return admin.Object{}
	}
	var names []string
	for _, p := range pathParameter().FindAllString(o.path, -1) {
		names = append(names, r.PathValue(strings.Trim(p, "{}")))
	}
	separator := "@"
	if o.repeats().Part {
		separator = "/"
	}
	return admin.Object{Kind: o.repeats().Kind, Name: strings.Join(names, separator)}
}

// isPermanent reports whether a request for a removal allows no undelete.
func isPermanent(in any) bool {
	switch r := in.(type) {
	case *volumeops.RemoveVolume:
		return r.Now || r.Keep == 0
	case *vmops.RemoveVM:
		return r.Now || r.Keep == 0
	}
	return false
}

// emptyResult returns a result that has an operation's type and no content.
func emptyResult(t reflect.Type) any {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return reflect.Zero(t).Interface()
}

// describeRepeats adds the parameters and headers of this file to an operation of the OpenAPI document.
func (d *document) describeRepeats(o *op, operation object) {
	responses, headers := operation["responses"].(object), object{}
	takes := func(name, in, kind, description string) {
		params, _ := operation["parameters"].([]any)
		operation["parameters"] = append(params, object{"name": name, "in": in, "description": description, "schema": object{"type": kind}})
	}
	returns := func(name, kind, description string) {
		headers[name] = object{"description": description, "schema": object{"type": kind}}
		responses["200"].(object)["headers"] = headers
	}
	refuses := func(code, description string) {
		responses[code] = object{"description": description, "content": responses["4XX"].(object)["content"]}
	}
	kind := o.taggedKind()
	if o.method == http.MethodGet {
		if taggedPaths[o.path] != "" {
			returns("ETag", "string", "Identifies the object's settings, for If-Match.")
		}
		return
	}
	if name := o.repeatParameter(); name != "" {
		takes(name, "query", "boolean", map[string]string{"ifExists": "Succeed if the object does not exist.",
			"ifNotExists": "Succeed if the object exists with these settings. Other settings are a conflict."}[name])
		returns(changedHeader, "boolean", "With "+name+": whether the request has changed something.")
	}
	if kind != "" {
		takes("If-Match", "header", "string", "The ETag that the "+kind+" must have, or * if it only has to exist.")
		takes(seenHeader, "header", "string", "Like If-Match, but the request neither waits for other conditional requests nor holds them up.")
		refuses("412", "Nothing was done, because the ETag does not match.")
	}
	if _, is := reflect.New(o.in).Interface().(upload); !is {
		takes("Idempotency-Key", "header", "string", "A unique text of at most 255 bytes. For a day, a retry with it gets the first response from any node.")
		returns(replayedHeader, "boolean", "The response is that of an earlier request with this Idempotency-Key.")
		refuses("422", "The Idempotency-Key belongs to another request.")
	}
}
