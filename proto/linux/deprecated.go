package linux

import (
	"errors"
	"os"
	"syscall"
	_ "unsafe" // for go:linkname
)

// CalmWatchdog makes the Go runtime's monitor thread wake once a millisecond instead of every 20 µs.
// Frequent system calls that wait should then use Blocking. Threads and programs that the monitor
// starts inherit its timer slack. It needs CAP_SYS_NICE.
//
// Deprecated: Serve frequent I/O on the event loops of proto/loop.
func CalmWatchdog() error {
	tasks, err := os.Open("/proc/self/task")
	if err != nil {
		return err
	}
	tids, err := tasks.Readdirnames(2) // oldest first; the monitor is the first thread that Go starts
	if err := errors.Join(err, tasks.Close()); err != nil {
		return err
	}
	return os.WriteFile("/proc/"+tids[len(tids)-1]+"/timerslack_ns", []byte("1000000"), 0)
}

// The runtime keeps these two available (go.dev/issue/67401).

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()

// Blocking makes a system call that is known to wait, and lets other goroutines run at once.
//
// Deprecated: Use [syscall.Syscall6].
//
//go:nosplit
//go:norace
//go:uintptrescapes
func Blocking(trap, a1, a2, a3, a4, a5 uintptr) (uintptr, syscall.Errno) {
	entersyscallblock()
	r, _, errno := syscall.RawSyscall6(trap, a1, a2, a3, a4, a5, 0)
	exitsyscall()
	return r, errno
}
