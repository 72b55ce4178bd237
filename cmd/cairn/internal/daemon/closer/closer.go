// Package closer closes the descriptors of a daemon that was killed or has crashed, even if the kernel
// cannot end it.
//
// The kernel closes a process's descriptors after its last thread and its last asynchronous I/O. While one
// of those waits for a hung disk, the dead process keeps its ports and locks, and its clients keep waiting
// on their connections. The closer is a child process that shares the daemon's table of descriptors, and
// empties it when the daemon dies. A file with I/O in progress stays open, and locked, until that I/O ends.
//
// A process that calls exec gets a table of its own, so the closer is a plain fork. It has no Go runtime,
// and only makes system calls.
package closer

import (
	"errors"
	"math"
	"os"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
)

// name is the process's name in ps and top.
const name = "cairn-closer\x00"

// From linux/futex.h.
const (
	futexWait      = 0
	futexOwnerDied = 0x40000000
	futexWaiters   = 0x80000000
)

// lifeline is a robust futex and its list, in memory that both processes share. One thread of the daemon
// owns it, and the kernel releases it when that thread begins to exit. A pipe or a parent-death signal would
// not do: those come after the wait for asynchronous I/O.
type lifeline struct {
	head  struct{ first, wordOffset, pending uintptr }
	entry uintptr // points back to head
	word  uint32
}

// Closer is a running closer.
type Closer struct {
	owner  *linux.Thread // of the lifeline; it must outlive the process
	shared []byte
	pid    int
}

// Start starts a closer for this process. Call it early: the closer keeps a copy of the memory that is in
// use, and of every mapped file. It needs Linux 5.9.
func Start() (c *Closer, err error) {
	if err := unix.CloseRange(math.MaxUint32, math.MaxUint32, 0); err != nil {
		return nil, os.NewSyscallError("close_range", err)
	}
	c = &Closer{}
	if c.shared, err = unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANONYMOUS); err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	if c.owner, err = linux.NewThread(c.start); err != nil {
		return nil, errors.Join(err, unix.Munmap(c.shared))
	}
	// It must run before a successor does. Only root may ask for that, and a successor also waits for it.
	_ = unix.Setpriority(unix.PRIO_PROCESS, c.pid, -20)
	return c, nil
}

// start runs on the thread that owns the lifeline.
func (c *Closer) start() error {
	l := (*lifeline)(unsafe.Pointer(&c.shared[0]))
	l.head.first, l.entry = uintptr(unsafe.Pointer(&l.entry)), uintptr(unsafe.Pointer(&l.head))
	l.head.wordOffset = unsafe.Offsetof(l.word) - unsafe.Offsetof(l.entry)
	owned := uint32(unix.Gettid()) | futexWaiters
	atomic.StoreUint32(&l.word, owned)
	if _, _, errno := unix.RawSyscall(unix.SYS_SET_ROBUST_LIST, uintptr(unsafe.Pointer(&l.head)), unsafe.Sizeof(l.head), 0); errno != 0 {
		return os.NewSyscallError("set_robust_list", errno)
	}
	var all, usual unix.Sigset_t
	for i := range all.Val {
		all.Val[i]--
	}
	if err := unix.PthreadSigmask(unix.SIG_SETMASK, &all, &usual); err != nil { // the child must not run Go's handlers
		return os.NewSyscallError("sigprocmask", err)
	}
	pid, errno := fork(&l.word, owned, os.Args[min(1, len(os.Args)):])
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &usual, nil) // the same call has just succeeded
	if c.pid = int(pid); errno != 0 {
		return os.NewSyscallError("clone", errno)
	}
	return nil
}

// fork returns only in the parent. The child must not allocate, grow its stack or write a pointer.
//
//go:nosplit
//go:norace
//go:nocheckptr
func fork(word *uint32, owned uint32, args []string) (pid uintptr, errno syscall.Errno) {
	if pid, _, errno = syscall.RawSyscall6(unix.SYS_CLONE, unix.CLONE_FILES|uintptr(unix.SIGCHLD), 0, 0, 0, 0, 0); pid != 0 || errno != 0 {
		return pid, errno
	}
	// Whoever kills the daemon by its process group, name or arguments must miss the closer.
	call(unix.SYS_SETPGID, 0, 0, 0)
	call(unix.SYS_PRCTL, unix.PR_SET_NAME, uintptr(unsafe.Pointer(unsafe.StringData(name))), 0)
	for _, arg := range args {
		for i := range len(arg) {
			*(*byte)(unsafe.Add(unsafe.Pointer(unsafe.StringData(arg)), i)) = 0
		}
	}
	for *word&futexOwnerDied == 0 {
		call(unix.SYS_FUTEX, uintptr(unsafe.Pointer(word)), futexWait, uintptr(owned))
	}
	call(unix.SYS_CLOSE_RANGE, 0, math.MaxUint32, 0)
	for {
		call(unix.SYS_EXIT_GROUP, 0, 0, 0)
	}
}

// call makes a system call in the child, which has nobody to report an error to.
//
//go:nosplit
//go:norace
func call(trap, a, b, c uintptr) { _, _, _ = syscall.RawSyscall6(trap, a, b, c, 0, 0, 0) }

// Stop ends the closer, and leaves the descriptors open. c may be nil.
func (c *Closer) Stop() error {
	if c == nil {
		return nil
	}
	err := unix.Kill(c.pid, unix.SIGKILL)
	for again := err == nil; again; again = err == unix.EINTR {
		_, err = unix.Wait4(c.pid, nil, 0, nil)
	}
	if err != nil { // the thread stays, because its end would make a surviving closer act
		return os.NewSyscallError("ending the closer", err)
	}
	c.owner.Close()
	return nil // the page stays mapped, because the kernel reads it when the thread exits
}
