package testkit

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
)

// ReleasedProgram returns the binary of the latest release.
func ReleasedProgram(t *testing.T) string {
	t.Helper()
	program, err := release.Latest.Program()
	if errors.Is(err, release.ErrNoHistory) {
		testenv.Missing(t, "the releases (%v)", err)
	} else if err != nil {
		t.Fatal(err)
	}
	return program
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
