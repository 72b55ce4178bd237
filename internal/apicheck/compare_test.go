package apicheck

import (
	"os"
	"path"
	"strings"
	"testing"
	"testing/fstest"
)

// load makes a module of each source. A source starts with the declarations of package p. "--DIR"
// begins another package, and "@" stands for the module's path.
func load(t *testing.T, sources ...string) []API {
	t.Helper()
	var roots []string
	for _, source := range sources {
		files := fstest.MapFS{}
		for part := range strings.SplitSeq("p "+strings.ReplaceAll(source, "@", module), "--") {
			dir, text, _ := strings.Cut(part, " ")
			files[dir+"/x.go"] = &fstest.MapFile{Data: []byte("package " + path.Base(dir) + "\n" + text)}
		}
		root := t.TempDir()
		if err := os.CopyFS(root, files); err != nil {
			t.Fatal(err)
		}
		roots = append(roots, root)
	}
	apis, err := Load(module, roots...)
	if err != nil {
		t.Fatal(err)
	}
	return apis
}

var changes = []struct{ name, old, now, broken string }{
	{"additions", "type T struct{ A int }", "type T struct{ B, A int }; func (T) M(); func F()", ""},
	{"private changes", "func f(); func F(a int) --internal/q func F() --main func F()", "func F(b int)", ""},
	{"removals", "func F(); var V int; const C = 1; type T int", "", "C, F, T, V"},
	{"removed package", "--q", "", "*"},
	{"signatures", "func A(int); func B() int; func C(...int); func D(int)", "func A(uint); func B(); func C([]int); func D(int, ...int)", "A, B, C, D"},
	{"composite types", "var (A [1]int; C chan int; M map[int]int; P *int; S []int; U struct{ A int }; V any)",
		"var (A [2]int; C <-chan int; M map[uint]int; P *uint; S []uint; U struct{ B int }; V interface{ M() })", "A, C, M, P, S, U, V"},
	{"kind of declaration", "const C int = 1; func F(); var V func()", "var C int; var F func(); func V()", "C, V"},
	{"definition", "type A int; type B struct{}", "type A string; type B int", "A, B"},
	{"another named type", "type (A int; B int); var V A", "type (A int; B int); var V B", "V"},
	{"type of a dependency", `import "time"; var A, B time.Duration`, `import "time"; var A time.Duration; var B int64`, "B"},
	{"dropped dependency", `import "dropped"; type T struct{ a, B dropped.T }`, "type T struct{ a, B int }", "T.B"},
	{"fields", "type T struct{ A, B, C int }", "type e struct{ C int }; type T struct{ B uint; e }", "T.A, T.B, T.C"},
	{"promoted members", "type e struct{ A int }; func (e) M(); type T struct{ *e }", "type T struct{}", "T.A, T.M"},
	{"comparability", "type T struct{}", "type T struct{ a []int }", "T =="},
	{"receivers", "type T int; func (T) A(); func (*T) B(); func (*T) C()", "type T int; func (*T) A(); func (T) B()", "T.A, T.C"},
	{"interface", "type I interface{ A() }", "type I interface{ B(); c() }", "I.B, I.c, I.A"},
	{"sealed interface", "type I interface{ a() }", "type I interface{ a(); B() }", ""},
	{"gRPC client", "var A_ServiceDesc int; type AClient interface{ M() }; type BClient interface{}",
		"var A_ServiceDesc int; type AClient interface{ N() }; type BClient interface{ N() }", "AClient.M, BClient.N"},
	{"implementation", "type I interface{ m() }; type T int; func (*T) m()", "type I interface{ m() }; type T int", "T"},
	{"moved behind an alias", "type T struct{ Next *T }; func F(T)", `import "@/internal/q"; type T = q.U; func F(q.U) --internal/q type U struct{ Next *U }`, ""},
	{"moved and changed", "type T struct{ A int }", `import "@/q"; type T = q.T --q type T struct{}`, "T.A"},
	{"alias became a type", "type A int; type B = A", "type A int; type B A", "B"},
	{"unexported result", "type t struct{ A, B int }; func F() t", "type u struct{ A int }; func F() u", "t.B"},
	{"alias of an internal type", `import "@/internal/q"; type T = q.U --internal/q type U struct{ A int }`, "type T struct{}", "U.A"},
	{"generics", "type T[A any] []A; var V, W T[int]; func F[A int | uint]() {}; type U[A any] int",
		"type T[B any] []B; var V T[int]; var W T[uint]; func F[A int | int8]() {}; type U[A comparable] int", "F, U, W"},
	{"constants", "type K int; const A K = 1; const Limit = 1 --proto/pb const B = 1", "type K int; const A K = 2; const Limit = 2 --proto/pb const B = 2", "A, B"},
}

func TestCompare(t *testing.T) {
	var sources []string
	for _, c := range changes {
		sources = append(sources, c.old, c.old, c.now)
	}
	apis := load(t, sources...)
	for i, c := range changes {
		if breaks := Compare(module, apis[3*i], apis[3*i+1]); breaks != nil {
			t.Errorf("%s: without a change, got %v", c.name, breaks)
		}
		var names []string
		breaks := Compare(module, apis[3*i], apis[3*i+2])
		for _, b := range breaks {
			names = append(names, b.Name)
		}
		if strings.Join(names, ", ") != c.broken {
			t.Errorf("%s: got %v, want %q", c.name, breaks, c.broken)
		}
	}
}
