package testkit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// The exit statuses of cairn.
const (
	ExitOK     = 0
	ExitFailed = 1
	ExitUsage  = 2
)

// ShortLived is the environment setting for commands. It spares them the garbage collections during
// their start, which take a quarter of a typical command's CPU time.
const ShortLived = "GOGC=400"

// Timeout limits each command and each wait.
const Timeout = 60 * time.Second

// Binary returns the path of the cairn binary under test.
func Binary(t *testing.T) string {
	t.Helper()
	return testenv.Binary(t)
}

// Result is the output and exit status of a command.
type Result struct {
	Out, Err string
	Status   int
}

// Run runs a program and returns its result. It skips the test if an external program is not
// installed.
func Run(t *testing.T, name string, args ...string) Result {
	t.Helper()
	return runIn(t, os.Environ(), name, args...)
}

func runIn(t *testing.T, env []string, name string, args ...string) Result {
	t.Helper()
	if !filepath.IsAbs(name) {
		testenv.Programs(t, name)
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(env, ShortLived)
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("%s %v: %v", name, args, err)
	}
	r := Result{strings.TrimSpace(out.String()), strings.TrimSpace(errs.String()), cmd.ProcessState.ExitCode()}
	recordRun(t, cmd.Args, r)
	if err != nil && ctx.Err() != nil { // it must not pass for an expected failure
		t.Errorf("%s %v did not end within %v: %+v", name, args, Timeout, r)
	}
	return r
}

// Tool runs an external program, which must succeed, and returns its output.
func Tool(t *testing.T, name string, args ...string) string {
	t.Helper()
	r := Run(t, name, args...)
	if r.Status != 0 {
		t.Fatalf("%s %v: status %d: %s%s", name, args, r.Status, r.Out, r.Err)
	}
	return r.Out
}

// Dir returns a path for a cluster, in a new temporary directory that may also hold other files.
func Dir(t *testing.T) string {
	t.Helper()
	d, err := os.MkdirTemp("", "cairn-") // a short path, because it holds Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(d); err != nil {
			t.Error(err)
		}
	})
	return filepath.Join(d, "c")
}

// Decode parses JSON output.
func Decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	return v
}

// WantText requires every part in the output or the error of a command.
func WantText(t *testing.T, r Result, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(r.Out+r.Err, part) {
			t.Fatalf("%q is missing from %+v", part, r)
		}
	}
}
