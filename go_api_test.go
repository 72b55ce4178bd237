// This file pins the exported names of the packages that Go programs may depend on.

package cairn_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// publicPackages are the packages of docs/reference/go-api.md.
var publicPackages = []string{"chaos/check", "chaos/cluster", "chaos/fault", "proto/status"}

// ofAlias matches the lines of the types in package machines that chaos/cluster has aliases for.
var ofAlias = regexp.MustCompile(`^(type |method \(\*?)(Process|Starter)\b`)

// TestGoAPI compares the public packages with their golden file. With -update it adds new names. Change or
// remove a line only by hand, together with an upgrade step in the release notes.
func TestGoAPI(t *testing.T) {
	const golden = "testdata/go-api.txt"
	var is []string
	for _, p := range packages(t) {
		public := slices.Contains(publicPackages, p.rel())
		if !public && p.Name != "machines" {
			continue
		}
		for _, name := range p.GoFiles {
			f, err := parser.ParseFile(token.NewFileSet(), path.Join(p.Dir, name), nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			for _, line := range exportedBy(f) {
				if public {
					is = append(is, p.rel()+": "+line+"\n")
				} else if ofAlias.MatchString(line) {
					is = append(is, "chaos/cluster: "+line+"\n")
				}
			}
		}
	}
	b, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	pinned := slices.Collect(strings.Lines(string(b)))
	if *update {
		pinned = slices.Compact(slices.Sorted(slices.Values(slices.Concat(pinned, is))))
		if err := os.WriteFile(golden, []byte(strings.Join(pinned, "")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range pinned {
		if !slices.Contains(is, line) {
			t.Errorf("programs may rely on this, but it is gone: %s", line)
		}
	}
	for _, line := range is {
		if !slices.Contains(pinned, line) {
			t.Errorf("unexport this, or promise it with `go test -run %s . -update`: %s", t.Name(), line)
		}
	}
}

// exportedBy returns a line for each exported name of a file, with its type where the source states one.
func exportedBy(f *ast.File) (lines []string) {
	ast.FileExports(f)
	ast.Inspect(f, func(n ast.Node) bool {
		if fn, ok := n.(*ast.FuncType); ok {
			dropNames(fn.Params)
			dropNames(fn.Results)
		}
		return true
	})
	for _, decl := range f.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			name := d.Name.Name + strings.TrimPrefix(types.ExprString(d.Type), "func")
			if d.Recv == nil {
				lines = append(lines, "func "+name)
			} else if recv := types.ExprString(d.Recv.List[0].Type); token.IsExported(strings.TrimPrefix(recv, "*")) {
				lines = append(lines, "method ("+recv+") "+name)
			}
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				switch s := spec.(type) {
				case *ast.TypeSpec:
					lines = append(lines, typeLines(s)...)
				case *ast.ValueSpec:
					lines = append(lines, nameLines(d.Tok.String()+" ", s.Names, s.Type)...)
				}
			}
		}
	}
	return lines
}

// dropNames removes the names of parameters, which callers do not depend on.
func dropNames(params *ast.FieldList) {
	if params == nil {
		return
	}
	var unnamed []*ast.Field
	for _, p := range params.List {
		unnamed = append(unnamed, slices.Repeat([]*ast.Field{{Type: p.Type}}, max(1, len(p.Names)))...)
	}
	params.List = unnamed
}

// typeLines gives each field of a struct its own line, because a struct may gain fields.
func typeLines(s *ast.TypeSpec) []string {
	head := "type " + s.Name.Name + " "
	if s.Assign.IsValid() {
		head += "= "
	}
	st, ok := s.Type.(*ast.StructType)
	if !ok {
		return []string{head + types.ExprString(s.Type)}
	}
	lines := []string{head + "struct"}
	for _, field := range st.Fields.List {
		if len(field.Names) == 0 {
			lines = append(lines, head+"struct, embedded "+types.ExprString(field.Type))
		}
		lines = append(lines, nameLines(head+"struct, ", field.Names, field.Type)...)
	}
	return lines
}

// nameLines returns a line for each of the names that share a type, which may be nil.
func nameLines(head string, names []*ast.Ident, typ ast.Expr) (lines []string) {
	for _, name := range names {
		line := head + name.Name
		if typ != nil {
			line += " " + types.ExprString(typ)
		}
		lines = append(lines, line)
	}
	return lines
}
