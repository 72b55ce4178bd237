// This file runs a test again in a child process that has a namespace of its own.

package testenv

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"syscall"
	"testing"
)

// InOwnNetwork reruns a top-level test in a new network namespace, in which all links are down. It
// returns true in the child process, which does the test's work. In the parent it passes on the
// child's result, including a skip, and returns false.
func InOwnNetwork(t *testing.T) bool {
	t.Helper()
	return rerunIn(t, syscall.CLONE_NEWNET)
}

// InOwnMounts is like InOwnNetwork, with a mount namespace, from which no mount propagates.
func InOwnMounts(t *testing.T) bool {
	t.Helper()
	return rerunIn(t, syscall.CLONE_NEWNS)
}

const childVariable = "CAIRN_TEST_RERUN"

// lacking matches the message of Missing.
var lacking = regexp.MustCompile(`\.go:\d+: needs (.*)`)

func rerunIn(t *testing.T, namespace uintptr) bool {
	t.Helper()
	if os.Getenv(childVariable) == t.Name() {
		return true
	}
	Root(t)
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=20m")
	cmd.Env = append(os.Environ(), childVariable+"="+t.Name())
	// Unlike Cloneflags, Unshareflags also makes the mounts private.
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: namespace, Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // the child dies with this thread
	defer runtime.UnlockOSThread()
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	skipped := bytes.Contains(out, []byte("--- SKIP: "))
	switch what := lacking.FindSubmatch(out); {
	case errors.Is(err, syscall.EPERM): // root in an unprivileged container
		Missing(t, "permission to create a namespace")
	case err != nil:
		t.Errorf("the child process failed: %v", err)
	case skipped && what != nil:
		Missing(t, "%s", what[1])
	case skipped || !bytes.Contains(out, []byte("--- PASS: "+t.Name())):
		t.Error("the child process did not run the whole test")
	}
	return false
}
