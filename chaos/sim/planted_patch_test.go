// This file reads and applies the patches in planted/. Their format is described in its README.md.

package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// repository is the root of the source tree.
const repository = "../.."

// bug is one planted bug.
type bug struct {
	name   string // the patch's file name without its extension
	patch  string // the patch's path
	finder finder
}

// finder is the test that a bug makes fail.
type finder struct {
	pkg  string // directory, relative to the repository
	test string
	trap string // a subtest of TestTraps, or ""
	seed int    // the only seed to run, or 0 for the test's own seeds
}

func (f finder) String() string {
	s := f.test + " in " + f.pkg
	if f.trap != "" {
		s = fmt.Sprintf("trap %q", f.trap)
	}
	if f.seed != 0 {
		s += fmt.Sprintf(" with seed %d", f.seed)
	}
	return s
}

// plantedBugs returns the bugs whose names match a glob. There must be at least one.
func plantedBugs(t *testing.T, glob string) (bugs []bug) {
	t.Helper()
	for _, dir := range []string{"planted", "planted/*"} {
		patches, err := filepath.Glob(filepath.Join(dir, glob+".patch"))
		if err != nil {
			t.Fatal(err)
		}
		for _, patch := range patches {
			bugs = append(bugs, bug{strings.TrimSuffix(filepath.Base(patch), ".patch"), patch, readFinder(t, patch)})
		}
	}
	if len(bugs) == 0 {
		t.Fatalf("no planted bug matches %q", glob)
	}
	return bugs
}

// readFinder parses the lines between a patch's description and its diff.
func readFinder(t *testing.T, patch string) (f finder) {
	t.Helper()
	header, _, _ := strings.Cut(readText(t, patch), "\n--- a/")
	for line := range strings.Lines(header) {
		var err error
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), ": "); key {
		case "Test":
			_, err = fmt.Sscanln(value, &f.pkg, &f.test)
		case "Trap":
			f.pkg, f.test, f.trap = "chaos/sim", "TestTraps", value
		case "Seed":
			f.seed, err = strconv.Atoi(value)
		}
		if err != nil {
			t.Fatalf("%s: %q: %v", patch, line, err)
		}
	}
	return f
}

// patched returns the patched content of each file of a patch, by path.
func patched(t *testing.T, patch string) map[string]string {
	t.Helper()
	root, err := filepath.Abs(repository)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for _, part := range strings.Split(readText(t, patch), "\n--- a/")[1:] {
		file, hunks, _ := strings.Cut(part, "\n")
		path := filepath.Join(root, file)
		if files[path], err = applyHunks(readText(t, path), hunks); err != nil {
			t.Fatalf("%s: %s: %v", patch, file, err)
		}
	}
	return files
}

func readText(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// applyHunks applies a patch's hunks. It locates them by their text, so line numbers may be
// outdated.
func applyHunks(src, hunks string) (string, error) {
	for _, h := range strings.Split(hunks, "\n@@ ")[1:] {
		_, body, _ := strings.Cut(h, "\n")
		var before, after strings.Builder
		for _, l := range strings.SplitAfter(strings.TrimSuffix(body, "\n")+"\n", "\n") {
			if l == "" {
				continue
			}
			if l[0] != '+' {
				before.WriteString(l[1:])
			}
			if l[0] != '-' {
				after.WriteString(l[1:])
			}
		}
		if n := strings.Count(src, before.String()); n != 1 {
			return "", fmt.Errorf("the patch fits %d times: regenerate it\n%s", n, before.String())
		}
		src = strings.Replace(src, before.String(), after.String(), 1)
	}
	return src, nil
}
