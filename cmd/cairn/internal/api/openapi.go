// This file generates the OpenAPI document.

package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
)

// object is a JSON object.
type object = map[string]any

// Document returns the OpenAPI document. It is generated from the operation table and the request
// and response types, so it cannot disagree with them.
var Document = sync.OnceValue(func() object {
	d := &document{object{}, map[string]reflect.Type{}}
	paths := object{}
	add := func(method, path string, what object) {
		if paths[path] == nil {
			paths[path] = object{}
		}
		paths[path].(object)[strings.ToLower(method)] = what
	}
	for _, o := range table {
		add(o.method, o.path, d.operation(&o))
	}
	answer := func(name, does string, out any) object {
		return object{"operationId": name, "summary": does, "responses": d.responses(reflect.TypeOf(out), false)}
	}
	login := answer("login", "Log in and set the session cookie", Me{})
	login["requestBody"], login["security"] = d.body(reflect.TypeFor[Login]()), []any{}
	add("POST", "/login", login)
	add("POST", "/logout", answer("logout", "End the session and clear its cookie", none{}))
	me := answer("me", "Show the caller's identity and permissions", Me{})
	me["parameters"] = []any{object{"name": "maybe", "in": "query", "description": "return an empty role instead of 401 if the caller is not logged in", "schema": object{"type": "boolean"}}}
	add("GET", "/me", me)
	list := answer("tasks", "List the cluster's tasks and this node's requests, newest first", []Task{})
	list["x-command"] = "cairn task ls -o json"
	add("GET", "/tasks", list)
	task := answer("task", "Show a task", Task{})
	task["x-command"], task["parameters"] = "cairn task show 1 -o json", []any{object{"name": "id", "in": "path", "required": true, "schema": object{"type": "integer"}}}
	add("GET", "/tasks/{id}", task)
	past := answer("history", "Show the I/O history of a volume or of the cluster; gaps are periods without samples", []history.Rate{})
	past["parameters"] = []any{object{"name": "volume", "in": "query", "schema": object{"type": "string"}}, object{"name": "seconds", "in": "query", "description": "time range in seconds; default 3600", "schema": object{"type": "integer"}}}
	add("GET", "/history", past)
	add("GET", "/rebuilds", answer("rebuilds", "List replica resyncs, store drains and store rebuilds, with estimated and actual durations", []history.Rebuild{}))
	stream := func(name, does string) object {
		return object{"operationId": name, "summary": does, "responses": object{"200": object{"description": "a stream that lasts until the connection is closed", "content": object{"text/event-stream": object{"schema": object{"type": "string"}}}}}}
	}
	add("GET", "/changes", stream("changes", "Stream live updates as server-sent events: happened (an event log entry) and tasks"))
	reach := stream("reachVM", "Stream a VM's serial console or display in base64; the ready event carries the ID for /typed")
	reach["parameters"] = []any{pathParam("name", nil), pathParam("part", []any{"console", "display"})}
	add("GET", "/vms/{name}/reach/{part}", reach)
	typed := answer("typed", "Send input to a console that the caller has open", none{})
	typed["parameters"], typed["requestBody"] = []any{pathParam("id", nil)}, d.body(reflect.TypeFor[Typed]())
	add("POST", "/typed/{id}", typed)
	return object{"openapi": "3.1.0", "info": object{"title": "cairn", "version": build.Release}, "servers": []any{object{"url": prefix}}, "paths": paths,
		"security":   []any{object{"token": []any{}}, object{"cookie": []any{}}},
		"components": object{"schemas": d.schemas, "securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}, "cookie": object{"type": "apiKey", "in": "cookie", "name": "cairn-…"}}}}
})

func pathParam(name string, among []any) object {
	s := object{"type": "string"}
	if among != nil {
		s["enum"] = among
	}
	return object{"name": name, "in": "path", "required": true, "schema": s}
}

type document struct {
	schemas object
	types   map[string]reflect.Type // the Go type of each schema
}

func (d *document) operation(o *op) object {
	out := object{"operationId": o.name, "summary": o.summary, "x-command": o.commandLine(sample(o.in)), "responses": d.responses(o.out, o.method != "GET")}
	params, body := []any{}, false
	for _, f := range reflect.VisibleFields(o.in) {
		where, name := "path", f.Tag.Get("path")
		if name == "" {
			where, name = "query", f.Tag.Get("query")
		}
		if name == "" {
			body = body || !f.Anonymous && f.Tag.Get("json") != "-"
			continue
		}
		params = append(params, object{"name": name, "in": where, "required": where == "path", "description": f.Tag.Get("doc"), "schema": d.schema(f.Type)})
	}
	if o.method != "GET" {
		params = append(params, object{"name": "only", "in": "query", "description": "command: dry run that returns the equivalent command line", "schema": object{"type": "string", "enum": []any{"command"}}})
	}
	if len(params) > 0 {
		out["parameters"] = params
	}
	if body {
		out["requestBody"] = d.body(o.in)
	}
	return out
}

func (d *document) body(t reflect.Type) object {
	return object{"required": true, "content": object{"application/json": object{"schema": d.fields(t)}}}
}

func (d *document) responses(t reflect.Type, task bool) object {
	is := func(what string, t reflect.Type) object {
		return object{"description": what, "content": object{"application/json": object{"schema": d.schema(t)}}}
	}
	out := object{"200": is("done", t), "default": is("refused or failed", reflect.TypeFor[Failure]())}
	if task {
		out["202"] = is("still running: poll /tasks for the result", reflect.TypeFor[Task]())
	}
	return out
}

// schema returns the JSON schema of a type.
func (d *document) schema(t reflect.Type) object {
	if t == reflect.TypeFor[time.Time]() {
		return object{"type": "string", "format": "date-time"}
	}
	switch t.Kind() {
	case reflect.Pointer:
		return d.schema(t.Elem())
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.String:
		return object{"type": "string"}
	case reflect.Float64, reflect.Float32:
		return object{"type": "number"}
	case reflect.Slice:
		if t == reflect.TypeFor[json.RawMessage]() {
			return object{}
		}
		if t.Elem().Kind() == reflect.Uint8 {
			return object{"type": "string", "contentEncoding": "base64"}
		}
		return object{"type": "array", "items": d.schema(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": d.schema(t.Elem())}
	case reflect.Struct:
		if t.Name() == "" || t == reflect.TypeFor[none]() {
			return d.fields(t)
		}
		if of := d.types[t.Name()]; of == nil {
			d.types[t.Name()] = t // registered first, because the type may be recursive
			d.schemas[t.Name()] = d.fields(t)
		} else if of != t {
			panic(fmt.Sprintf("%v and %v would have the same name in the document", of, t)) // a programming error
		}
		return object{"$ref": "#/components/schemas/" + t.Name()}
	}
	return object{"type": "integer"}
}

// fields returns the schema of a struct, including the fields of its embedded structs.
func (d *document) fields(t reflect.Type) object {
	props, required := object{}, []any{}
	for i := range t.NumField() {
		f := t.Field(i)
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "":
			in := d.fields(f.Type)
			maps.Copy(props, in["properties"].(object))
			if r, ok := in["required"].([]any); ok {
				required = append(required, r...)
			}
			continue
		case name == "-" || name == "" || !f.IsExported():
			continue
		}
		s := d.schema(f.Type)
		if doc := f.Tag.Get("doc"); doc != "" {
			s["description"] = doc
		}
		if props[name] = s; !strings.Contains(options, "omitempty") {
			required = append(required, name)
		}
	}
	out := object{"type": "object", "properties": props}
	if len(required) > 0 {
		out["required"] = required
	}
	return out
}

// sample returns an input with an example value in every field.
func sample(t reflect.Type) any {
	in := reflect.New(t)
	for _, f := range reflect.VisibleFields(t) {
		text := f.Tag.Get("sample")
		if text == "" {
			text = strings.ToUpper(cmp.Or(f.Tag.Get("path"), f.Tag.Get("query"), strings.Split(f.Tag.Get("json"), ",")[0]))
		}
		switch v := in.Elem().FieldByIndex(f.Index); v.Kind() {
		case reflect.String:
			v.SetString(text)
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Uint32, reflect.Uint64:
			v.SetUint(1)
			if strings.Contains(text, "BYTES") {
				v.SetUint(1 << 30)
			}
		case reflect.Slice:
			v.Set(reflect.ValueOf([]string{text}))
		case reflect.Map:
			if m := reflect.ValueOf(map[string]string{"NAME": "VALUE"}); m.Type() == v.Type() {
				v.Set(m)
			}
		}
	}
	return in.Interface()
}
