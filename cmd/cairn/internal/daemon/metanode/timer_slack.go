package metanode

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// timerSlack is how late a timer of a metadata node's thread may fire. While any goroutine runs,
// Go's monitor thread wakes every 20 µs. With the kernel's default slack of 50 µs, that was a
// fifth of the CPU time of the nodes and their clients under moderate load, on a machine where
// wake-ups are expensive (ADR 0024 in docs/dev/adr).
const timerSlack = "500000" // ns

// CoarseTimers sets the timer slack of all existing threads. Later threads inherit it, as would
// child processes. It needs root or CAP_SYS_NICE, unless the unit has set the slack already. A
// failure only costs CPU time.
func CoarseTimers() error {
	if ns, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err == nil && strconv.Itoa(ns) == timerSlack {
		return nil
	}
	set := map[string]bool{}
	for n := -1; len(set) > n; { // repeat until no new thread has appeared with the old value
		n = len(set)
		tasks, err := filepath.Glob("/proc/self/task/*")
		if err != nil {
			return err
		}
		for _, t := range tasks {
			// /proc/self/task/TID has no such file.
			err := os.WriteFile(filepath.Join("/proc", filepath.Base(t), "timerslack_ns"), []byte(timerSlack), 0)
			if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) { // the thread has exited
				continue
			}
			if err != nil {
				return fmt.Errorf("cannot raise the timer slack: %w", err)
			}
			set[t] = true
		}
	}
	return nil
}
