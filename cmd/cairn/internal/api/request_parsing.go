// This file decodes and validates the parameters and the body of a request.

package api

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// parseRequest fills in the fields tagged `path` or `query` from the URL, and the others from the
// body.
func parseRequest(r *http.Request, in any) error {
	return request.Decode(in, func() error { return readRequest(r, in) })
}

func readRequest(r *http.Request, in any) error {
	if _, raw := in.(upload); !raw && r.Method != http.MethodGet {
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
		if err := request.Parse(v.FieldByIndex(f.Index), text); err != nil && f.Type == reflect.TypeFor[request.Span]() {
			return status.Errorf(status.Invalid, "%s: %w", f.Tag.Get("query"), err)
		} else if err != nil {
			return status.Errorf(status.Invalid, "%q is not a valid value for %s", text, f.Tag.Get("path")+f.Tag.Get("query"))
		}
	}
	return checkEnums(v)
}

// checkEnums refuses a string that its field's tag `enum` does not list. An empty one selects the default.
func checkEnums(in reflect.Value) error {
	for _, f := range reflect.VisibleFields(in.Type()) {
		valid := strings.Split(f.Tag.Get("enum"), ",")
		if v := reflect.Indirect(in.FieldByIndex(f.Index)); len(valid[0]) > 0 && v.IsValid() && v.String() != "" && !slices.Contains(valid, v.String()) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			return status.Errorf(status.Invalid, "%.40q is not a valid value for %s: use one of %s", v.String(), cmp.Or(f.Tag.Get("query"), name), strings.Join(valid, ", "))
		}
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
	var mismatch *json.UnmarshalTypeError
	switch {
	case errors.As(err, &mismatch):
		field := mismatch.Field[strings.LastIndexByte(mismatch.Field, '.')+1:] // without the names of embedded types
		return status.Errorf(status.Invalid, "%s must be %s, not a JSON %.40s: see openapi.json", cmp.Or(field, "the body"), describeType(mismatch.Type), mismatch.Value)
	case errors.As(err, &big):
		return status.Errorf(status.TooBig, "the request body exceeds the limit of %s", ids.FormatSize(maxBody))
	case err != nil && !errors.Is(err, io.EOF):
		return status.Errorf(status.Invalid, "the body does not match the schema in openapi.json: %s", strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

// describeType names a Go type in the terms of JSON.
func describeType(t reflect.Type) string {
	switch zero := reflect.Zero(t); {
	case t == reflect.TypeFor[request.Span]():
		return `a duration such as "12h"`
	case zero.CanUint():
		return fmt.Sprintf("a whole number from 0 to %d", ^uint64(0)>>(64-t.Bits()))
	case zero.CanInt():
		return "a whole number"
	case zero.CanFloat():
		return "a number"
	}
	return cmp.Or(map[reflect.Kind]string{reflect.Bool: "true or false", reflect.String: "a string", reflect.Slice: "an array"}[t.Kind()], "an object")
}
