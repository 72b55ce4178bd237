package chaos_test

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Every step of `cairn demo`, which the README shows, succeeds.
func TestLongDemo(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	runDemo(t, testkit.Binary(t))
}

// The last commit, installed by `go install` from a git URL, runs a cluster and boots a guest.
func TestLongGoInstall(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "git", "go")
	const script = `module=github.com/cairnstore/cairn
		git clone -q --bare "$(git rev-parse --show-toplevel)" "$1/cairn.git"
		cd "$1"
		git -C cairn.git tag -f "v$2" HEAD
		export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.file://$1/cairn.git.insteadOf" GIT_CONFIG_VALUE_0=https://$module
		export GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)" GOPRIVATE=$module GOSUMDB=off
		GOMODCACHE=$1/modules GOBIN=$1 go install -modcacherw $module/cmd/cairn@"v$2"
		./cairn version`
	dir := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh", dir, build.Release).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "cairn version "+build.Release+", commit v"+build.Release) {
		t.Fatalf("%v\n%s", err, out)
	}
	runDemo(t, filepath.Join(dir, "cairn"))
}

func runDemo(t *testing.T, program string) {
	testkit.GuestImage(t, guest.Config{})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "demo")
	cmd.Dir = t.TempDir()
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "nothing is left running") {
		t.Fatalf("%v\n%s", err, out)
	}
}
