package apicheck

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/internal/release"
)

const (
	module = "github.com/cairnstore/cairn"
	page   = "docs/reference/go-api.md"
)

func TestReleasedGoAPI(t *testing.T) {
	roots := []string{"../.."}
	for _, r := range release.All {
		source, err := r.Source()
		if errors.Is(err, release.ErrNoHistory) {
			testenv.Missing(t, "the git history (%v)", err)
		} else if err != nil {
			t.Fatal(err)
		}
		roots = append(roots, source)
	}
	apis, err := Load(module, roots...)
	if err != nil {
		t.Fatal(err)
	}
	released := map[string]API{}
	for i, r := range release.All {
		released[r.Commit] = apis[1+i]
		t.Logf("release %s has %d importable packages", r.Commit, len(apis[1+i]))
	}
	text, err := os.ReadFile("../../" + page)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems(apis[0], released, string(text)) {
		t.Error(p)
	}
}

// problems returns the breaks that the page does not list, the page's wrong entries, and the
// importable packages that no release has.
func problems(now API, released map[string]API, text string) []string {
	listed, out := exceptions(text)
	found, known := map[exception]bool{}, map[string]bool{}
	for commit, old := range released {
		for dir := range old {
			known[dir] = true
		}
		for _, b := range Compare(module, old, now) {
			e := exception{commit, b.Package, b.Name}
			if found[e] = true; !listed[e] {
				out = append(out, fmt.Sprintf("%s: %s", e, b.Change))
			}
		}
	}
	for e := range listed {
		if !found[e] {
			out = append(out, fmt.Sprintf("%s: not a break; remove it from %s", e, page))
		}
	}
	for dir := range now {
		if !known[dir] {
			out = append(out, dir+": a new package belongs under an internal directory")
		}
	}
	slices.Sort(out)
	return out
}

type exception struct{ commit, dir, name string }

func (e exception) String() string {
	return fmt.Sprintf("%s.%s of release %s", e.dir, e.name, e.commit)
}

var quoted = regexp.MustCompile("`([^`]+)`")

// exceptions reads the page's table rows: package, names, releases and replacement.
func exceptions(text string) (listed map[exception]bool, problems []string) {
	listed = map[exception]bool{}
	for row := range strings.SplitSeq(text, "\n") {
		if !strings.HasPrefix(row, "| `") {
			continue
		}
		cells := strings.Split(strings.Trim(row, "| "), " | ")
		if len(cells) != 4 {
			problems = append(problems, page+": a row needs a package, names, releases and a replacement: "+row)
			continue
		}
		for commit := range strings.SplitSeq(cells[2], ", ") {
			if commit != release.First.Commit && commit != release.Second.Commit {
				problems = append(problems, page+": no exception is allowed for release "+commit)
				continue
			}
			for _, name := range quoted.FindAllStringSubmatch(cells[1], -1) {
				listed[exception{commit, strings.Trim(cells[0], "`"), name[1]}] = true
			}
		}
	}
	return listed, problems
}

func TestExceptions(t *testing.T) {
	apis := load(t, "func F() {}", "", "func F() {} --q")
	old, removed, grown := apis[0], apis[1], apis[2]
	for _, c := range []struct {
		name, commit string
		now          API
		page         string
		want         []string
	}{
		{"listed", "28b529c", removed, "| `p` | `F` | 28b529c | Use `G`. |", nil},
		{"not listed", "28b529c", removed, "", []string{"p.F of release 28b529c: removed"}},
		{"stale", "28b529c", old, "| `p` | `F` | 28b529c | Use `G`. |", []string{"not a break"}},
		{"wrong release", "28b529c", removed, "| `p` | `F` | 978e5665 | Use `G`. |", []string{"removed", "not a break"}},
		{"no replacement", "28b529c", removed, "| `p` | `F` | 28b529c | |", []string{"a row needs", "removed"}},
		{"later release", "42b81ef5", removed, "| `p` | `F` | 42b81ef5 | Use `G`. |", []string{"no exception is allowed", "removed"}},
		{"new package", "42b81ef5", grown, "", []string{"q: a new package"}},
	} {
		if got := problems(c.now, map[string]API{c.commit: old}, c.page); !slices.EqualFunc(got, c.want, strings.Contains) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
