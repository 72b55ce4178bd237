package release_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestLongLatestReleaseBuilds(t *testing.T) {
	testenv.Long(t)
	program, err := release.Latest.Program()
	if errors.Is(err, release.ErrNoHistory) {
		testenv.Missing(t, "the release (%v)", err)
	} else if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(program, "--version").CombinedOutput()
	if err != nil || !regexp.MustCompile(fmt.Sprintf(`state version %d\b`, release.Latest.StateVersion)).Match(out) {
		t.Errorf("%v: %s", err, out)
	}
}

func TestUnknownCommitLeavesNoSource(t *testing.T) {
	cache := t.TempDir()
	t.Setenv("XDG_CACHE_HOME", cache)
	if _, err := (release.Release{Commit: "00000000"}).Source(); !errors.Is(err, release.ErrNoHistory) {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(filepath.Join(cache, "cairn-test", "releases", "source-00000000")); err == nil {
		t.Error("a later call would take the directory for the source")
	}
}
