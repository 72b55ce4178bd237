// This file stops all threads of a process, so that its files do not change.

package machines

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// freezeAttempt is how long the threads of a process get to stop.
const freezeAttempt = time.Second

// Freeze stops a process, and returns when none of its threads runs.
func Freeze(ctx context.Context, pid int) error {
	signal := func(s syscall.Signal) { _ = syscall.Kill(pid, s) } // one that has exited has no threads
	if err := stopThreads(ctx, signal, func() bool { return ThreadsRun(pid) }); err != nil {
		return fmt.Errorf("stop the threads of process %d: %w", pid, err)
	}
	return nil
}

// Thaw resumes a process after Freeze.
func Thaw(pid int) { _ = syscall.Kill(pid, syscall.SIGCONT) } // it may have exited

// stopThreads resumes the process between attempts, because a thread may wait in the kernel for one that
// has stopped. Closing a KVM guest, as the accelerator probe does, waits for a worker thread of the process.
func stopThreads(ctx context.Context, signal func(syscall.Signal), running func() bool) error {
	return Wait{Every: freezeAttempt / 10, Timeout: 3 * time.Minute}.Retry(ctx, func() error {
		signal(syscall.SIGSTOP)
		err := Wait{Every: time.Millisecond, Timeout: freezeAttempt}.UntilTrue(ctx, "no thread runs", func() bool { return !running() })
		if err != nil {
			signal(syscall.SIGCONT)
		}
		return err
	})
}

// ThreadsRun reports whether a process has a thread that is neither stopped nor dead.
func ThreadsRun(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	return slices.ContainsFunc(threads, func(stat string) bool {
		b, err := os.ReadFile(stat)
		return err == nil && !bytes.Contains(b, []byte(") T ")) && !bytes.Contains(b, []byte(") Z "))
	})
}
