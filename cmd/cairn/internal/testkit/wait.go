package testkit

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// The pause between two polls grows with the time waited, because most polls start a process.
const (
	pauseMin = 20 * time.Millisecond
	pauseMax = 500 * time.Millisecond
)

// lastRun maps each running test to the last program that it ran, as a finishedRun.
var lastRun sync.Map

type finishedRun struct {
	args   []string
	result Result
}

func recordRun(t *testing.T, args []string, r Result) {
	if _, known := lastRun.Swap(t, finishedRun{args, r}); !known {
		t.Cleanup(func() { lastRun.Delete(t) })
	}
}

// Until polls ok until it returns true. After Timeout it fails the test, and prints the output and
// the error of the test's last command.
func Until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	until(t, Timeout, what, ok)
}

func until(t *testing.T, timeout time.Duration, what string, ok func() bool) {
	t.Helper()
	first := pauseMin
	if os.Getenv("CAIRN_KVM_KERNEL") != "" { // on the emulated machine, polls would take most of the CPU time
		first = pauseMax
	}
	wait := machines.Wait{Every: first, Growth: 0.125, Longest: pauseMax, Timeout: max(timeout, 1)}
	if wait.UntilTrue(context.Background(), what, ok) == nil { // cleanups wait too, after the test's context has ended
		return
	}
	if v, ran := lastRun.Load(t); ran {
		last := v.(finishedRun)
		what += fmt.Sprintf("\nlast command: %s\nexit status: %d\nerror: %s\noutput: %.8000s", strings.Join(last.args, " "), last.result.Status, last.result.Err, last.result.Out)
	}
	t.Fatalf("timed out after %v waiting for: %s", timeout, what)
}
