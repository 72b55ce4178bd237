// This file derives the JSON schemas of the OpenAPI document from Go types, which describe
// themselves in `doc` tags.

package api

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
)

type document struct {
	paths, schemas object
	types          map[string]reflect.Type // the Go type of each schema
}

func newDocument() *document {
	return &document{paths: object{}, schemas: object{}, types: map[string]reflect.Type{}}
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
		s["description"], d.schemas[t.Name()] = sentence(typeDoc(t)), s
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
		s["description"] = sentence(fieldDoc(outer, f.Name, name))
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

// typeDoc returns the description of a struct: the tag `doc` of its blank first field, or a message's option.
func typeDoc(t reflect.Type) string {
	if m := messageOf(t); m != nil {
		return proto.GetExtension(m.Options(), pb.E_MessageDoc).(string)
	}
	if t.NumField() == 0 || t.Field(0).Name != "_" {
		return ""
	}
	return t.Field(0).Tag.Get("doc")
}

// fieldDoc returns the description of a field of t, whose name in JSON is name.
func fieldDoc(t reflect.Type, field, name string) string {
	if m := messageOf(t); m != nil {
		return proto.GetExtension(m.Fields().ByTextName(name).Options(), pb.E_Doc).(string)
	}
	return request.Describe(t, field)
}

// messageOf returns the descriptor of a protobuf message, or nil for any other type.
func messageOf(t reflect.Type) protoreflect.MessageDescriptor {
	if m, is := reflect.New(t).Interface().(proto.Message); is {
		return m.ProtoReflect().Descriptor()
	}
	return nil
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
