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

	"github.com/cairnstore/cairn/internal/linux"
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
	ctx, cancel := context.WithTimeout(ctx, commandWait)
	defer cancel()
	for {
		signal(syscall.SIGSTOP)
		for range freezeAttempt / time.Millisecond {
			if !running() {
				return nil
			}
			if err := linux.Sleep(ctx, time.Millisecond); err != nil {
				return err
			}
		}
		signal(syscall.SIGCONT)
		if err := linux.Sleep(ctx, freezeAttempt/10); err != nil {
			return err
		}
	}
}

func threadsRun(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	return slices.ContainsFunc(threads, func(stat string) bool {
		b, err := os.ReadFile(stat)
		return err == nil && !bytes.Contains(b, []byte(") T ")) && !bytes.Contains(b, []byte(") Z "))
	})
}
