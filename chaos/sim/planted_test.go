// This file is the mutation test: it plants each bug of planted/ and checks that the test which the
// patch names finds it.

package sim

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

var searchSeeds = flag.Int("search", 0, "number of seeds that TestLongPlanted tries for a bug that is not found")

// Every patch still applies, and can be grafted beside the others.
func TestPlantedPatchesApply(t *testing.T) {
	for _, b := range plantedBugs(t, "*") {
		t.Run(b.name, func(t *testing.T) { patched(t, b.patch) })
	}
	if !t.Failed() {
		graftAll(t)
	}
}

func TestPlantedPatchesNameTheirTests(t *testing.T) {
	for _, b := range plantedBugs(t, "*") {
		switch f := b.finder; {
		case f.test == "":
			t.Errorf("%s names no test or trap that finds it; see planted/README.md", b.patch)
		case strings.HasPrefix(f.test, "TestLong"):
			t.Errorf("%s names %v, which may run only in `make chaos`; name a short test, with a seed if it needs one", b.patch, f)
		case !declaresTest(t, filepath.Join(repository, f.pkg), f.test),
			f.trap != "" && !slices.ContainsFunc(scenarios, func(s scenario) bool { return s.trap == f.trap }):
			t.Errorf("%s names %v, which does not exist", b.patch, f)
		}
	}
}

// declaresTest reports whether the package in a directory has a test of that name.
func declaresTest(t *testing.T, pkg, test string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(pkg, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if strings.Contains(readText(t, f), "\nfunc "+test+"(") {
			return true
		}
	}
	return false
}

// selectedBugs returns all bugs, or those that match the glob in CAIRN_SIM_PLANTED.
func selectedBugs(t *testing.T) []bug {
	t.Helper()
	return plantedBugs(t, cmp.Or(os.Getenv("CAIRN_SIM_PLANTED"), "*"))
}

// The test that a patch names passes without the bug and fails with it.
func TestLongPlanted(t *testing.T) {
	testenv.Long(t)
	overlay := overlayOf(t, t.TempDir(), graftAll(t))
	binaries := map[string]string{} // by package
	controls := map[finder]func() ([]byte, error){}
	for _, b := range selectedBugs(t) {
		f := b.finder
		if binaries[f.pkg] == "" {
			binaries[f.pkg] = buildTests(t, overlay, f.pkg)
		}
		bin := binaries[f.pkg]
		if controls[f] == nil {
			controls[f] = sync.OnceValues(func() ([]byte, error) { return f.run(bin, "") })
		}
		control := controls[f]
		t.Run(b.name, func(t *testing.T) {
			t.Parallel()
			if f.pkg == "chaos/rig/lun" { // its tests would be skipped, and so find nothing
				testenv.Root(t)
			}
			if out, err := control(); err != nil {
				t.Fatalf("%v fails without the bug: %v\n%s", f, err, out)
			}
			if !f.finds(t, bin, b.name) {
				t.Errorf("%v does not find the bug. %s", f, advice(t, bin, b))
			}
		})
	}
}

// A seed that a patch names reaches a hazard that the usual seeds of its test miss. With these seeds,
// the suites of a release run every test that TestLongPlanted relies on.
func TestLongSeedsOfPlantedBugs(t *testing.T) {
	testenv.Long(t)
	overlay := overlayOf(t, t.TempDir(), nil)
	binaries := map[string]string{} // by package
	for _, b := range selectedBugs(t) {
		f := b.finder
		if f.seed == 0 {
			continue
		}
		if binaries[f.pkg] == "" {
			binaries[f.pkg] = buildTests(t, overlay, f.pkg)
		}
		if out, err := f.run(binaries[f.pkg], ""); err != nil {
			t.Errorf("%v fails, perhaps with the bug of %s: %v\n%s", f, b.patch, err, out)
		}
	}
}

// buildTests returns the test binary of a package.
func buildTests(t *testing.T, overlay, pkg string) string {
	t.Helper()
	bin := filepath.Join(t.TempDir(), "test")
	if err := build(bin, overlay, pkg, "test", "-c", "-vet=off"); err != nil {
		t.Fatal(err)
	}
	return bin
}

// advice says what to do about a bug that was not found. With -search, it looks for another seed.
func advice(t *testing.T, bin string, b bug) string {
	t.Helper()
	f := b.finder
	if !strings.HasPrefix(f.pkg, "chaos/sim") {
		return "Repair that test, or name another in " + b.patch
	}
	if *searchSeeds == 0 {
		return fmt.Sprintf("A code change can alter what a seed does. Search for a new seed with\n"+
			"CAIRN_TEST_LONG=1 CAIRN_SIM_PLANTED=%s go test -timeout 1h -run 'TestLongPlanted$' ./chaos/sim -search 1000", b.name)
	}
	for f.seed = 1; f.seed <= *searchSeeds; f.seed++ {
		if !f.finds(t, bin, b.name) {
			continue
		}
		if _, err := f.run(bin, ""); err == nil { // alone, a seed may lack a situation that its test requires
			return fmt.Sprintf("Another seed does: write \"Seed: %d\" in %s", f.seed, b.patch)
		}
	}
	return fmt.Sprintf("Neither do seeds 1 to %d: write a test or a trap for it", *searchSeeds)
}

// failedTest matches the output of a test that has failed, or has run into an assertion.
var failedTest = regexp.MustCompile(`(?m)^(--- FAIL|panic): `)

// finds reports whether the test fails with a bug. A timeout or a killed process does not count.
func (f finder) finds(t *testing.T, bin, bug string) bool {
	t.Helper()
	out, err := f.run(bin, bug)
	if err != nil && (!failedTest.Match(out) || bytes.Contains(out, []byte("panic: test timed out"))) {
		t.Fatalf("%v has no result: %v\n%s", f, err, out)
	}
	if err != nil {
		t.Logf("%.400s", out)
	}
	return err != nil
}

// run runs the test in its package's binary, with a bug or with "" for none.
func (f finder) run(bin, bug string) ([]byte, error) {
	pattern := "^" + f.test + "$"
	if f.trap != "" {
		pattern += "/^" + regexp.QuoteMeta(f.trap) + "$"
	}
	seed, seeds := "", "" // also overrides the caller's choice
	if f.seed != 0 {
		seed, seeds = fmt.Sprint(f.seed), "1"
	}
	cmd := exec.Command(bin, "-test.run", pattern, "-test.failfast", "-test.timeout", "10m")
	cmd.Dir = filepath.Join(repository, f.pkg)
	cmd.Env = append(cmd.Environ(), plantedVariable+"="+bug, "CAIRN_SIM_SEED="+seed, "CAIRN_SIM_SEEDS="+seeds, "CAIRN_BACKUP_SEED="+seed)
	cmd.Env = append(cmd.Env, "RAPID_NOFAILFILE=true") // a failed property test must leave no file in the tree
	return cmd.CombinedOutput()
}
