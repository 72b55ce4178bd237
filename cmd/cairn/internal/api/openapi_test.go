package api

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "regenerate the console's types and the list of stable operations")

// golden compares a file with the generated content, or rewrites it with -update.
func golden(t *testing.T, file, want string) {
	t.Helper()
	b, err := os.ReadFile(file)
	if *update {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if err != nil || string(b) != want {
		t.Errorf("%s is not what the code gives (%v): `go test ./cmd/cairn/internal/api -update` regenerates it", file, err)
	}
}

// The console's TypeScript types match the API's response types.
func TestConsoleTypesAreCurrent(t *testing.T) {
	var b strings.Builder
	b.WriteString("// Made of the API's types by `go test ./cmd/cairn/internal/api -update`.\n")
	schemas := Document()["components"].(object)["schemas"].(object)
	for _, name := range slices.Sorted(maps.Keys(schemas)) {
		fmt.Fprintf(&b, "\nexport interface %s %s\n", name, typescript(schemas[name].(object), ""))
	}
	golden(t, "../console/web/src/types.ts", b.String())
}

func typescript(s object, indent string) string {
	if ref, ok := s["$ref"].(string); ok {
		return ref[strings.LastIndexByte(ref, '/')+1:]
	}
	if nullable, ok := s["oneOf"].([]any); ok {
		return typescript(nullable[0].(object), indent) + " | null"
	}
	switch s["type"] {
	case "string", "boolean", "number":
		return s["type"].(string)
	case "integer":
		return "number"
	case "array":
		return typescript(s["items"].(object), indent) + "[]"
	case "object":
		if of, ok := s["additionalProperties"].(object); ok {
			return "Record<string, " + typescript(of, indent) + ">"
		}
		required, _ := s["required"].([]any)
		props := s["properties"].(object)
		out := "{\n"
		for _, name := range slices.Sorted(maps.Keys(props)) {
			mark := "?"
			if slices.Contains(required, any(name)) {
				mark = ""
			}
			out += fmt.Sprintf("%s  %s%s: %s;\n", indent, name, mark, typescript(props[name].(object), indent+"  "))
		}
		return out + indent + "}"
	}
	return "unknown"
}

// Each operation has a unique name and declares the cluster calls that it requires.
func TestOperationsAreUniqueAndGuarded(t *testing.T) {
	names := map[string]string{}
	for _, o := range table {
		if names[o.name] != "" {
			t.Errorf("two operations are called %s", o.name)
		}
		if names[o.name] = o.path; len(o.requires) == 0 {
			t.Errorf("%s asks the cluster for nothing, so that nobody may do it", o.name)
		}
	}
}

// Version 1 of the API never loses an operation or a field. testdata/v1.txt has one line for each.
func TestAPIv1StaysCompatible(t *testing.T) {
	var lines []string
	add := func(what string, s object) {
		if props, ok := s["properties"].(object); ok {
			for name := range props {
				lines = append(lines, what+" "+name)
			}
		}
	}
	doc := Document()
	for path, methods := range doc["paths"].(object) {
		for method, o := range methods.(object) {
			what := strings.ToUpper(method) + " " + path
			lines = append(lines, what)
			if schema := bodySchema(o.(object)); schema != nil {
				add(what+" takes", schema)
			}
		}
	}
	for name, s := range doc["components"].(object)["schemas"].(object) {
		add(name+" has", s.(object))
	}
	slices.Sort(lines)
	const file = "testdata/v1.txt"
	b, err := os.ReadFile(file)
	if *update {
		for line := range strings.Lines(string(b)) {
			lines = append(lines, strings.TrimSpace(line))
		}
		slices.Sort(lines)
		if err := os.WriteFile(file, []byte(strings.Join(slices.Compact(lines), "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if line = strings.TrimSpace(line); !slices.Contains(lines, line) {
			t.Errorf("programs rely on this: %s", line)
		}
	}
}

// bodySchema returns the schema of an operation's JSON body, or nil.
func bodySchema(o object) object {
	for _, key := range []string{"requestBody", "content", "application/json", "schema"} {
		o, _ = o[key].(object)
	}
	return o
}

// Every type, field and parameter has a description.
func TestDocumentDescribesEverything(t *testing.T) {
	var check func(what string, s object)
	check = func(what string, s object) {
		properties, _ := s["properties"].(object)
		for name, p := range properties {
			if p.(object)["description"] == "" {
				t.Errorf("%s.%s has no description", what, name)
			}
			check(what+"."+name, p.(object))
		}
	}
	for name, s := range Document()["components"].(object)["schemas"].(object) {
		if s.(object)["description"] == "" {
			t.Errorf("%s has no description: give it a blank first field with the tag doc", name)
		}
		check(name, s.(object))
	}
	for path, methods := range Document()["paths"].(object) {
		for _, o := range methods.(object) {
			check(path, bodySchema(o.(object)))
			params, _ := o.(object)["parameters"].([]any)
			for _, p := range params {
				if p.(object)["description"] == "" {
					t.Errorf("parameter %s of %s has no description", p.(object)["name"], path)
				}
			}
		}
	}
}

// The document's commands do the usual thing. An optional flag may reverse or endanger it.
func TestDocumentedCommandsHaveNoOptionalFlags(t *testing.T) {
	for operation, want := range map[string]string{"drainHost": "cairn host drain NAME", "retireStore": "cairn store retire NAME", "resizeVolume": "cairn volume resize NAME --size 1G"} {
		if got := SampleCommands()[operation][0]; got != want {
			t.Errorf("%s is `%s`", operation, got)
		}
	}
}
