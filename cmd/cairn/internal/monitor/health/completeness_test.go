package health

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// untestable gives the reason why no test can create the condition of a finding.
var untestable = map[string]string{
	"keys-differ":   "only hosts that have registered before state version 7 leave it open which key is the cluster's",
	"purge-overdue": "the leader must be unable to purge for more than an hour, which is longer than a suite may run",
}

// Every warning and critical finding has a test on a real cluster, which awaits it by its code.
// AwaitFinding fails a test that does not go on to require recovery.
func TestEveryFindingIsTested(t *testing.T) {
	fset, codes, tested := token.NewFileSet(), map[string]bool{}, map[string]bool{}
	for _, f := range parseFiles(t, fset, false, "Severity", "../../*/*.go", "../../*/*/*.go") {
		for _, at := range collectCodes(f, codes) {
			t.Errorf("%s: this may set the severity Warning or Critical, so it must also set a Code", fset.Position(at))
		}
	}
	for _, f := range parseFiles(t, fset, true, "AwaitFinding", "../../../e2e/*/*.go", "../../../../../chaos/*/*.go", "../../../../../chaos/*/*/*.go") {
		for n := range ast.Preorder(f) {
			if call, is := n.(*ast.CallExpr); is && lastName(call.Fun) == "AwaitFinding" {
				tested[literal(call.Args[0])] = true
			}
		}
	}
	for code := range codes {
		if !tested[code] && untestable[code] == "" {
			t.Errorf("no test follows the advice of the finding %s: add one to cmd/cairn/e2e/advice", code)
		}
	}
	for code := range tested {
		if !codes[code] {
			t.Errorf("a test awaits the finding %q, which does not exist", code)
		}
	}
	for code := range untestable {
		if tested[code] || !codes[code] {
			t.Errorf("the finding %s has a test, or does not exist: remove it from untestable", code)
		}
	}
	t.Logf("%d findings: %d tested, %d untestable", len(codes), len(tested), len(untestable))
}

func TestCollectCodes(t *testing.T) {
	for source, want := range map[string]string{
		`f := Finding{Code: "a", Severity: Warning}`:  "[a] 0",
		`f.Code, f.Severity = "a", Critical`:          "[a] 0",
		`f := Finding{Code: t.code, Severity: level}`: "[] 0",
		`f := health.Finding{Severity: health.Info}`:  "[] 0",
		`f := []Finding{{Severity: level}}`:           "[] 1",
		`f := Finding{Code: named, Severity: level}`:  "[] 1",
		`f.Severity = Warning`:                        "[] 1",
	} {
		f, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() {"+source+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		codes := map[string]bool{}
		lacking := collectCodes(f, codes)
		if got := fmt.Sprint(slices.Collect(maps.Keys(codes)), len(lacking)); got != want {
			t.Errorf("%s: got %s, want %s", source, got, want)
		}
	}
}

// parseFiles parses the test files, or else the others, that contain a word.
func parseFiles(t *testing.T, fset *token.FileSet, tests bool, word string, patterns ...string) (out []*ast.File) {
	for _, pattern := range patterns {
		names, _ := filepath.Glob(pattern) // it is well-formed
		for _, name := range names {
			text, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			if strings.HasSuffix(name, "_test.go") != tests || !bytes.Contains(text, []byte(word)) && filepath.Base(filepath.Dir(name)) != "health" {
				continue
			}
			f, err := parser.ParseFile(fset, name, text, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, f)
		}
	}
	return out
}

// collectCodes adds the literals that are assigned to anything named Code or code. It returns the places
// that may set a Severity above Notice, without such a literal or a copy of one.
func collectCodes(f *ast.File, codes map[string]bool) (lacking []token.Pos) {
	for n := range ast.Preorder(f) {
		set := assignments(n)
		code := cmp.Or(set["Code"], set["code"])
		switch severity := lastName(set["Severity"]); {
		case severity == "Info", severity == "Notice":
		case literal(code) != "":
			codes[literal(code)] = true
		case set["Severity"] != nil && !strings.EqualFold(lastName(code), "code"):
			lacking = append(lacking, n.Pos())
		}
	}
	return lacking
}

// assignments returns the values that a composite literal or an assignment sets, by name.
func assignments(n ast.Node) map[string]ast.Expr {
	set := map[string]ast.Expr{}
	switch n := n.(type) {
	case *ast.CompositeLit:
		for _, e := range n.Elts {
			if kv, is := e.(*ast.KeyValueExpr); is {
				set[lastName(kv.Key)] = kv.Value
			}
		}
	case *ast.AssignStmt:
		for i, to := range n.Lhs {
			set[lastName(to)] = n.Rhs[min(i, len(n.Rhs)-1)]
		}
	}
	return set
}

func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

func literal(e ast.Expr) string {
	if l, is := e.(*ast.BasicLit); is && l.Kind == token.STRING {
		return l.Value[1 : len(l.Value)-1]
	}
	return ""
}
