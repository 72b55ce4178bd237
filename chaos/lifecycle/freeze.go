package lifecycle

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// freezeAttempt is how long the threads of a process get to stop.
const freezeAttempt = time.Second

// freeze stops a daemon, and returns when none of its threads runs.
func freeze(ctx context.Context, d *daemon) error {
	err := stopThreads(ctx, func(s syscall.Signal) { send(s, d) }, func() bool { return threadsRun(d.proc.Process().Pid()) })
	if err != nil {
		return fmt.Errorf("stop the threads of %s: %w", d.name, err)
	}
	return nil
}

// stopThreads resumes the process between attempts, because a thread may wait in the kernel for one that
// has stopped. Closing a KVM guest, as the accelerator probe does, waits for a worker thread of the process.
func stopThreads(ctx context.Context, signal func(syscall.Signal), running func() bool) error {
	return machines.Wait{Every: freezeAttempt / 10, Timeout: commandWait}.Retry(ctx, func() error {
		signal(syscall.SIGSTOP)
		err := machines.Wait{Every: time.Millisecond, Timeout: freezeAttempt}.UntilTrue(ctx, "no thread runs", func() bool { return !running() })
		if err != nil {
			signal(syscall.SIGCONT)
		}
		return err
	})
}

func threadsRun(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	return slices.ContainsFunc(threads, func(stat string) bool {
		b, err := os.ReadFile(stat)
		return err == nil && !bytes.Contains(b, []byte(") T ")) && !bytes.Contains(b, []byte(") Z "))
	})
}
