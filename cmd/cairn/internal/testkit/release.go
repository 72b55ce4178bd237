package testkit

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
)

// The commits of the releases.
const FirstRelease, SecondRelease = "28b529c", "978e5665"

// ReleasedProgram returns the binary of a release: cairn-COMMIT in the directory that
// CAIRN_RELEASES names, or else built from the git history.
func ReleasedProgram(t *testing.T, commit string) string {
	t.Helper()
	if dir := os.Getenv("CAIRN_RELEASES"); dir != "" {
		testenv.Programs(t, filepath.Join(dir, "cairn-"+commit))
		return filepath.Join(dir, "cairn-"+commit)
	}
	testenv.Programs(t, "bash", "git", "tar", "go")
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		testenv.Missing(t, "release %s, in the git history or in CAIRN_RELEASES", commit)
	}
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c",
		`git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1"; cd "$1"; go build -buildvcs=false -o cairn ./cmd/cairn`, commit, dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("cannot build release %s: %v\n%s", commit, err, out)
	}
	return filepath.Join(dir, "cairn")
}

// The values of --exec and --undo, which ask the test to install a binary.
const (
	InstallCurrent = `echo current {machine} >&3; read status <&4; exit $status`
	InstallOld     = `echo old {machine} >&3; read status <&4; exit $status`
)

// Relabeled returns a copy of the current binary that reports another release.
func Relabeled(t *testing.T) string {
	b, err := os.ReadFile(Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "cairn")
	if err := os.WriteFile(file, bytes.ReplaceAll(b, []byte(build.Release), []byte("0"+build.Release[1:])), 0o700); err != nil {
		t.Fatal(err)
	}
	return file
}
