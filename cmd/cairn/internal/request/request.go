// Package request reads the struct tags of the request types in package admin. One field defines an option
// for the command line, the HTTP API, the OpenAPI document and the console's equivalent command:
//
//	json     name in the body, or "-". Every exported field needs this tag.
//	path     name in the URL's path
//	query    name in the URL's query
//	flag     name of the flag, and then any of the forms below, separated by commas
//	short    one-letter name of the flag
//	default  value if none is given, written as for the flag. In a body, only a Span or a pointer can override it with zero;
//	         a zero number of seconds is refused.
//	shown    default that --help shows, but that the service applies
//	doc      description, written for --help; Describe adapts it to the API
//	enum     values that the API accepts, separated by commas
//	sample   value in the OpenAPI document's example of the command
//	typical  the example has this field although it is optional
//
// A request that changes something also says how it repeats, by embedding [Acts], [Sets], [Creates] or [Removes].
// The type of a response has `doc` and `enum` tags too, and its own description in the `doc` tag of a blank first field.
//
// The forms of a flag are:
//
//	size, rate   a number of bytes, or of bytes per second, with a unit
//	clears       with size or rate: an empty value means 0, and not that the flag is left out
//	seconds, ms  a duration, which the field holds in that unit, rounded up; it may be negative if the field is signed
//	list         a slice or map whose flag also separates values by commas
//	joined       the name of an encryption key, which follows an equals sign and may be left out, but not be empty;
//	             a request with a pointer of this form also has the flag --no-FLAG, which means ""
//	nonempty     the flag refuses an empty value, as from an unset shell variable; in the API that is the default
//	required     the command needs the flag
//
// A type with another syntax implements pflag.Value, and may also be the element of a slice. A pointer is nil unless
// the option is given. Whether values make sense is decided by the service, not here. A request's method
// Validate, if it has one, is also called before a command connects, when only the flags are filled in.
package request

import (
	"cmp"
	"iter"
	"reflect"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// Option is a field of a request.
type Option struct {
	reflect.StructField
	Value reflect.Value
	Flag  string // "" if the field has none

	forms []string
}

// Options iterates over the exported fields of the struct that r points to, including those of embedded structs.
func Options(r any) iter.Seq[Option] {
	return func(yield func(Option) bool) {
		v := reflect.ValueOf(r).Elem()
		for _, f := range reflect.VisibleFields(v.Type()) {
			if f.Anonymous || !f.IsExported() {
				continue
			}
			words := strings.Split(f.Tag.Get("flag"), ",")
			if !yield(Option{f, v.FieldByIndex(f.Index), words[0], words[1:]}) {
				return
			}
		}
	}
}

// Has reports whether the option's flag has one of the forms.
func (o Option) Has(forms ...string) bool {
	return slices.ContainsFunc(forms, func(form string) bool { return slices.Contains(o.forms, form) })
}

// APIName returns the option's name in the HTTP API, or "" if it has none.
func (o Option) APIName() string {
	name, _, _ := strings.Cut(o.Tag.Get("json"), ",")
	return cmp.Or(o.Tag.Get("path"), o.Tag.Get("query"), strings.TrimPrefix(name, "-"))
}

// Given reports whether the option differs from its default.
func (o Option) Given() bool {
	return !reflect.DeepEqual(o.Value.Interface(), o.byDefault().Interface())
}

// AnyFlag reports whether any option of *r that has a flag is given.
func AnyFlag(r any) bool {
	for o := range Options(r) {
		if o.Flag != "" && o.Given() {
			return true
		}
	}
	return false
}

// Decode calls decode to fill in *r, and applies the defaults.
//
// A lifetime of 0 seconds is refused: neither the default nor an unlimited one is what its sender has asked for.
func Decode(r any, decode func() error) error {
	for o := range Options(r) {
		if o.Type == spanType || o.Has("seconds") {
			o.Value.Set(o.byDefault())
		}
	}
	err := decode()
	for o := range Options(r) {
		switch {
		case o.Type == spanType || !o.Value.IsZero():
		case o.Has("seconds") && o.Given():
			err = cmp.Or(err, status.Errorf(status.Invalid, "%s must be at least 1: leave it out for the default of %s", o.APIName(), o.Tag.Get("default")))
		default:
			o.Value.Set(o.byDefault())
		}
	}
	return err
}

var (
	flagName    = lazy.Regexp("`[^`]*`|" + `"[^"]*"|\B--[a-z][a-z0-9-]*`)
	unitExample = lazy.Regexp(`,? such as \+?\d[\w.]*((,| or) \d[\w.]*)*`)
)

// Describe returns the description of a field of the request type t for the API. It has the names of fields in place
// of flags, and no examples with units for what is a plain number there.
func Describe(t reflect.Type, field string) string {
	var text string
	for o := range Options(reflect.New(t).Interface()) {
		if o.Name != field {
			continue
		}
		if text = o.Tag.Get("doc"); o.Has("size", "rate", "seconds", "ms") {
			text = unitExample().ReplaceAllString(text, "")
		}
		if value := cmp.Or(o.Tag.Get("default"), o.Tag.Get("shown")); !slices.Contains([]string{"", "0", "[]"}, value) {
			text += " (default " + value + ")"
		}
	}
	return FieldNames(t, text)
}

// FieldNames replaces the flags of the request type t in text by their names in the API, except in quotes.
func FieldNames(t reflect.Type, text string) string {
	names := map[string]string{}
	for o := range Options(reflect.New(t).Interface()) {
		names["--"+o.Flag] = o.APIName()
	}
	return flagName().ReplaceAllStringFunc(text, func(flag string) string { return cmp.Or(names[flag], flag) })
}
