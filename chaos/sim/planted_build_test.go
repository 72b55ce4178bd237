// This file builds binaries that contain all planted bugs, of which one is selected at run time. A
// build per bug would take much longer than finding the bugs.

package sim

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// plantedVariable is the environment variable that names the active bug.
const plantedVariable = "CAIRN_PLANTED"

// graftAll returns the source files that differ when all bugs are grafted, by path.
func graftAll(t *testing.T) map[string]string {
	t.Helper()
	files := map[string]string{}
	for _, b := range plantedBugs(t, "*") {
		for path, broken := range patched(t, b.patch) {
			original := readText(t, path)
			files[path] = graft(t, cmp.Or(files[path], original), original, broken, b.name)
			dir := filepath.Dir(path)
			files[filepath.Join(dir, "planted.go")] = fmt.Sprintf("package %s\nimport \"os\"\nvar planted = os.Getenv(%q)\n", filepath.Base(dir), plantedVariable)
		}
	}
	return files
}

// build runs "go build" or "go test -c" on a package with an overlay, and writes the binary to bin.
func build(bin, overlay, pkg string, command ...string) error {
	cmd := exec.Command("go", append(command, "-ldflags=-s -w", "-overlay", overlay, "-o", bin, "./"+pkg)...)
	cmd.Dir = repository
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s does not build with the planted bugs: %w\n%s", pkg, err, out)
	}
	return nil
}

// graft adds the differences between the sources original and broken to file. A changed function
// first checks whether the bug is active, and if so runs its broken body. Changed imports and types
// are copied as they are, since patches only add to them.
func graft(t *testing.T, file, original, broken, bug string) string {
	t.Helper()
	text := func(src string, n ast.Node) string { return src[n.Pos()-1 : n.End()-1] }
	was, is := declarations(t, original), declarations(t, broken)
	if len(was) != len(is) {
		t.Errorf("%s adds or removes a declaration; change only the bodies of functions", bug)
		return file
	}
	for i, d := range is {
		if text(broken, d) == text(original, was[i]) {
			continue
		}
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			if kind := d.(*ast.GenDecl).Tok; kind == token.CONST || kind == token.VAR {
				t.Errorf("%s changes a %s, which would affect all other bugs; change the function that uses it", bug, kind)
			}
			file = strings.Replace(file, text(original, was[i]), text(broken, d), 1)
			continue
		}
		call := fmt.Sprintf("func() %s(); return", text(broken, f.Body))
		if f.Type.Results != nil {
			call = fmt.Sprintf("return func() %s %s()", text(broken, f.Type.Results), text(broken, f.Body))
		}
		at := declarations(t, file)[i].(*ast.FuncDecl).Body.Lbrace
		file = fmt.Sprintf("%s\nif planted == %q { %s }\n%s", file[:at], bug, call, file[at:])
	}
	return file
}

func declarations(t *testing.T, src string) []ast.Decl {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), "", src, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return f.Decls
}

// overlayOf writes replacement files and the overlay that lists them.
func overlayOf(t *testing.T, dir string, files map[string]string) string {
	t.Helper()
	replace := map[string]string{}
	for path, text := range files {
		replace[path] = filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		if err := os.WriteFile(replace[path], []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	overlay := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, b, 0o644); err != nil {
		t.Fatal(err)
	}
	return overlay
}
