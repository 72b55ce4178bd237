// This file validates the query parameters of requests that change something.

package api

import (
	"cmp"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// parameters returns the query parameters that a changing operation accepts.
func (o *op) parameters() []string {
	names := strings.Fields("only " + o.repeatParameter())
	for _, f := range reflect.VisibleFields(o.in) {
		if name := f.Tag.Get("query"); name != "" {
			names = append(names, name)
		}
	}
	return names
}

// strict refuses a changing request whose query has anything but the known parameters, each
// once: a misspelt dry run must not be carried out. Requests that only read stay lenient.
func strict(known []string, next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			if err := checkQuery(r.URL.RawQuery, known); err != nil {
				writeError(w, err)
				return
			}
		}
		next(w, r)
	}
}

func checkQuery(raw string, known []string) error {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return status.Errorf(status.Invalid, "the query is malformed: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(query)) {
		switch values := query[name]; {
		case !slices.Contains(known, name):
			return status.Errorf(status.Invalid, "unknown query parameter %.40q: this operation takes %s", name, cmp.Or(strings.Join(known, ", "), "none"))
		case len(values) > 1:
			return status.Errorf(status.Invalid, "query parameter %s is given %d times: give it once", name, len(values))
		case name == "only" && values[0] != "command":
			return status.Errorf(status.Invalid, "%.40q is not a valid value for only: use only=command for a dry run", values[0])
		}
	}
	return nil
}
