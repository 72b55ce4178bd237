// This file derives the JSON schemas of the OpenAPI document from Go types.

package api

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
)

// fieldDescriptions describes the types of responses and their fields. Those of requests have `doc` tags.
//
//go:embed fields.txt
var fieldDescriptions string

type document struct {
	paths, schemas object
	types          map[string]reflect.Type // the Go type of each schema
	descriptions   map[string]string       // by Type, Type.field or .field
}

func newDocument() *document {
	d := &document{paths: object{}, schemas: object{}, types: map[string]reflect.Type{}, descriptions: map[string]string{}}
	var of string
	for line := range strings.Lines(fieldDescriptions) {
		key, text, _ := strings.Cut(strings.TrimSpace(line), ": ")
		if strings.HasPrefix(line, " ") {
			key = of + "." + key
		} else {
			of = strings.TrimPrefix(key, "*")
		}
		d.descriptions[key] = text
	}
	return d
}

// schema returns the JSON schema of a type.
func (d *document) schema(t reflect.Type) object {
	switch zero := reflect.Zero(t); {
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case t == reflect.TypeFor[json.RawMessage](), t.Kind() == reflect.Interface:
		return object{}
	case t.Kind() == reflect.Pointer:
		return d.schema(t.Elem())
	case t.Kind() == reflect.Bool:
		return object{"type": "boolean"}
	case t.Kind() == reflect.String, t == reflect.TypeFor[request.Span]():
		return object{"type": "string"}
	case zero.CanFloat():
		return object{"type": "number", "format": "double"}
	case zero.CanUint(): // OpenAPI has no unsigned formats
		return object{"type": "integer", "format": "int64", "minimum": 0}
	case zero.CanInt():
		return object{"type": "integer", "format": fmt.Sprint("int", max(32, t.Bits()))}
	case t.Kind() == reflect.Map:
		return object{"type": "object", "additionalProperties": d.schema(t.Elem())}
	case t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		return object{"type": "string", "contentEncoding": "base64"}
	case t.Kind() == reflect.Slice:
		return object{"type": "array", "items": d.schema(t.Elem())}
	case t.Name() == "" || t == reflect.TypeFor[none]():
		return d.fields(t, t)
	}
	if of := d.types[t.Name()]; of == nil {
		d.types[t.Name()] = t // registered first, because the type may be recursive
		s := d.fields(t, t)
		s["description"], d.schemas[t.Name()] = sentence(d.descriptions[t.Name()]), s
	} else if of != t {
		panic(fmt.Sprintf("%v and %v would have the same name in the document", of, t)) // a programming error
	}
	return object{"$ref": "#/components/schemas/" + t.Name()}
}

// fields returns the schema of a struct that is, or is embedded in, outer.
func (d *document) fields(t, outer reflect.Type) object {
	props, required := object{}, []any{}
	for f := range t.Fields() {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "":
			in := d.fields(f.Type, outer)
			maps.Copy(props, in["properties"].(object))
			if r, ok := in["required"].([]any); ok {
				required = append(required, r...)
			}
			continue
		case name == "-" || name == "" || !f.IsExported():
			continue
		}
		s, optional := withEnum(d.schema(f.Type), f), strings.Contains(options, "omit")
		if s["$ref"] != nil && f.Type.Kind() == reflect.Pointer && !optional {
			s = object{"oneOf": []any{s, object{"type": "null"}}}
		}
		describe(s, cmp.Or(request.Describe(outer, f.Name), d.descriptions[outer.Name()+"."+name], d.descriptions[t.Name()+"."+name], d.descriptions["."+name]))
		if props[name] = s; !optional && !slices.Contains(required, any(name)) { // it may shadow an embedded field
			required = append(required, name)
		}
	}
	out := object{"type": "object", "properties": props}
	if len(required) > 0 {
		out["required"] = required
	}
	return out
}

// describe gives a schema its description. A list such as [a|b] at the end of the text is its enum.
func describe(s object, text string) {
	if before, list, has := strings.Cut(text, " ["); has && strings.HasSuffix(list, "]") && strings.Contains(list, "|") {
		text, s["enum"] = before, anys(strings.Split(strings.TrimSuffix(list, "]"), "|"))
	}
	s["description"] = sentence(text)
}

// withEnum adds the values of a field's tag `enum` to its schema, with the empty string for a field that
// this resets.
func withEnum(s object, f reflect.StructField) object {
	if list := f.Tag.Get("enum"); list != "" {
		if strings.Contains(f.Tag.Get("doc"), "an empty string") {
			list += ","
		}
		s["enum"] = anys(strings.Split(list, ","))
	}
	return s
}

func anys(words []string) (out []any) {
	for _, w := range words {
		out = append(out, w)
	}
	return out
}

// sentence capitalizes a text, unless it begins with a name such as vCPUs, and ends it with a full stop.
func sentence(text string) string {
	if len(text) > 1 && strings.ToLower(text[1:2]) == text[1:2] {
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	if text == "" {
		return ""
	}
	return text + "."
}
