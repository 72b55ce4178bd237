// This file generates the OpenAPI document.

package api

import (
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
)

// object is a JSON object.
type object = map[string]any

// Document returns the OpenAPI document. It is generated from the operation table and the request
// and response types, so it cannot disagree with them.
var Document = sync.OnceValue(func() object {
	d := newDocument()
	for _, o := range table {
		d.add(o.method, o.path, d.operation(&o))
	}
	d.addSessions()
	d.addSignOn()
	d.addTasksAndHistory()
	d.addStreams()
	var tags []any
	for _, g := range groups {
		tags = append(tags, object{"name": g.name, "description": g.description})
	}
	return object{"openapi": "3.1.0", "servers": []any{object{"url": prefix}}, "paths": d.paths, "tags": tags,
		"info": object{"title": "cairn", "version": build.Release, "license": object{"name": "Apache 2.0", "identifier": "Apache-2.0"},
			"description": "Distributed block storage for virtual machines. Every metadata node serves this API. Version 1 keeps its operations and fields, and may gain new ones."},
		"security": []any{object{"token": []any{}}, object{"cookie": []any{}}},
		"components": object{"schemas": d.schemas, "securitySchemes": object{
			"token":  object{"type": "http", "scheme": "bearer", "description": "A token from `cairn api token`."},
			"cookie": object{"type": "apiKey", "in": "cookie", "name": "cairn-…", "description": "The session cookie that /login sets."}}}}
})

// groups are the document's tags, each with the first elements of its paths. The last takes all others.
var groups = []struct{ name, description, paths string }{
	{"Volumes", "Volumes, their snapshots, and base images.", "volumes volume-rows closed-volumes snapshots retention images"},
	{"VMs", "Virtual machines, their networks and their placement.", "vms vm-snapshots deleted-vms typed networks placement moves"},
	{"Backups", "Repositories, backups and protection policies.", "backups repositories policies recovery-points"},
	{"Machines", "Hosts, their disks and routes, and metadata nodes.", "hosts host-tokens witnesses stores compression network routes meta upgrade"},
	{"Access", "Sessions, users, tenants, keys and the audit log.", "login logout me users login-tokens api-tokens credentials tenants authentication keys audit"},
	{"Cluster", "Status, history, events and tasks.", ""},
}

func (d *document) add(method, path string, operation object) {
	first, _, _ := strings.Cut(path[1:], "/")
	for _, g := range groups {
		if operation["tags"] = []any{g.name}; slices.Contains(strings.Fields(g.paths), first) {
			break
		}
	}
	operation["description"] = operation["summary"].(string) + "."
	if line, _ := operation["x-command"].(string); line != "" {
		operation["description"] = operation["description"].(string) + " The equivalent command is `" + line + "`."
	}
	if d.paths[path] == nil {
		d.paths[path] = object{}
	}
	d.paths[path].(object)[strings.ToLower(method)] = operation
}

// plain describes an operation that is not in the table. in gives its parameters.
func (d *document) plain(name, summary string, in, out any) object {
	o := object{"operationId": name, "summary": summary, "responses": d.responses(reflect.TypeOf(out), false)}
	if params, _ := d.parameters(reflect.TypeOf(in)); len(params) > 0 {
		o["parameters"] = params
	}
	return o
}

func (d *document) addSessions() {
	login := d.plain("login", "Log in and set the session cookie", none{}, Me{})
	login["requestBody"], login["security"] = d.body(reflect.TypeFor[Login]()), []any{}
	d.add(http.MethodPost, "/login", login)
	d.add(http.MethodPost, "/logout", d.plain("logout", "End the session and clear its cookie", none{}, none{}))
	d.add(http.MethodGet, "/me", d.plain("me", "Show the caller's identity and permissions", struct {
		Maybe bool `json:"-" query:"maybe" doc:"return an empty role instead of 401 if the caller is not logged in"`
	}{}, Me{}))
}

func (d *document) addTasksAndHistory() {
	list := d.plain("tasks", "List the cluster's tasks and this node's requests, newest first", none{}, []Task{})
	list["x-command"] = "cairn task ls -o json"
	d.add(http.MethodGet, "/tasks", list)
	task := d.plain("task", "Show a task", taskID{}, Task{})
	task["x-command"] = "cairn task show 1 -o json"
	d.add(http.MethodGet, "/tasks/{id}", task)
	d.add(http.MethodGet, "/history", d.plain("history", "Show the I/O and the space of the cluster, a volume, a host or a store over time; gaps are periods without samples", historyRequest{}, []history.Rate{}))
	d.add(http.MethodGet, "/history/load", d.plain("loadHistory", "Show the use of CPU, memory and network by a host or a VM over time", loadRequest{}, []history.Load{}))
	d.add(http.MethodGet, "/rebuilds", d.plain("rebuilds", "List replica resyncs, store drains and store rebuilds, with estimated and actual durations", none{}, []history.Rebuild{}))
}

func (d *document) addStreams() {
	stream := func(name, summary string, in any) object {
		o := d.plain(name, summary, in, none{})
		o["responses"].(object)["200"] = object{"description": "A stream that lasts until the connection is closed.", "content": object{"text/event-stream": object{"schema": object{"type": "string"}}}}
		return o
	}
	d.add(http.MethodGet, "/changes", stream("changes", "Stream live updates as server-sent events: happened (an event log entry) and tasks", struct {
		After uint64 `json:"-" query:"after" doc:"begin after the event with this sequence number"`
	}{}))
	d.add(http.MethodGet, "/vms/{name}/reach/{part}", stream("reachVM", "Stream a VM's serial console or display in base64; the ready event carries the ID for /typed", struct {
		named
		Part string `json:"-" path:"part" enum:"console,display" doc:"what to connect to"`
	}{}))
	typed := d.plain("typed", "Send input to a console that the caller has open", struct {
		ID string `json:"-" path:"id" doc:"ID from the stream's ready event"`
	}{}, none{})
	typed["requestBody"] = d.body(reflect.TypeFor[Typed]())
	d.add(http.MethodPost, "/typed/{id}", typed)
}

func (d *document) operation(o *op) object {
	changes, result := o.method != http.MethodGet, o.out
	if result == reflect.TypeFor[none]() {
		result = reflect.TypeFor[Done]()
	}
	out := object{"operationId": o.name, "summary": o.summary, "responses": d.responses(result, changes)}
	if line := o.commandLine(sample(o.in, false)); line != "" {
		out["x-command"] = line
	}
	params, body := d.parameters(o.in)
	if changes {
		params = append(params, object{"name": "only", "in": "query", "description": "Changes nothing. The response is then an object whose field command is the equivalent command line.",
			"schema": object{"type": "string", "enum": []any{"command"}}})
	}
	if len(params) > 0 {
		out["parameters"] = params
	}
	if body {
		out["requestBody"] = d.body(o.in)
	}
	if _, is := reflect.New(o.in).Interface().(upload); is {
		out["requestBody"] = object{"required": true, "content": object{"application/octet-stream": object{}}}
	}
	d.describeRepeats(o, out)
	return out
}

// parameters returns those of an input, and whether it has other fields, which are in the body.
func (d *document) parameters(in reflect.Type) (params []any, body bool) {
	for _, f := range reflect.VisibleFields(in) {
		where, name := "path", f.Tag.Get("path")
		if name == "" {
			where, name = "query", f.Tag.Get("query")
		}
		if name == "" {
			body = body || !f.Anonymous && f.IsExported() && f.Tag.Get("json") != "-"
			continue
		}
		params = append(params, object{"name": name, "in": where, "required": where == "path", "description": sentence(request.Describe(in, f.Name)), "schema": withEnum(d.schema(f.Type), f)})
	}
	return params, body
}

func (d *document) body(t reflect.Type) object {
	schema := d.fields(t, t)
	schema["additionalProperties"] = false
	return object{"required": schema["required"] != nil, "content": object{"application/json": object{"schema": schema}}}
}

func (d *document) responses(t reflect.Type, task bool) object {
	is := func(what string, t reflect.Type) object {
		return object{"description": what, "content": object{"application/json": object{"schema": d.schema(t)}}}
	}
	failure := reflect.TypeFor[Failure]()
	out := object{"200": is("Done.", t), "4XX": is("Refused: the request is invalid, not permitted or conflicts with the cluster's state.", failure), "default": is("Failed.", failure)}
	if task {
		out["202"] = is("Still running: poll /tasks/{id} for the result.", reflect.TypeFor[Task]())
	}
	return out
}
