package api

import (
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
)

// Package json would make a field without a tag an undocumented input, and silently drop one of two with the same name.
func TestRequestFieldsAreTagged(t *testing.T) {
	for _, o := range table {
		seen := map[string]bool{}
		for f := range request.Options(reflect.New(o.in).Interface()) {
			switch tag := f.Tag.Get("json"); {
			case tag == "":
				t.Errorf(`%s: field %s needs a name in the API, or json:"-"`, o.name, f.Name)
			case tag != "-" && seen[f.APIName()]:
				t.Errorf("%s has two fields %s", o.name, f.APIName())
			case tag != "-" && (o.method == "GET" || o.method == "DELETE"):
				t.Errorf("%s has no body: give field %s the tag query", o.name, f.Name)
			case tag != "-":
				seen[f.APIName()] = true
			}
		}
	}
}
