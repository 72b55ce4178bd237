// This file does I/O without Go's scheduler and network poller.

package main

import (
	"net"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// pollTime is how long a loop polls before it sleeps.
const pollTime = 50 * time.Microsecond

// call makes a system call without releasing its processor, so that a busy process wakes no other
// thread. If the runtime wants the processor back it sends a signal, and the call is repeated in the
// ordinary way.
//
//go:uintptrescapes
func call(trap, a1, a2, a3, a4 uintptr) (int, error) {
	n, _, errno := unix.RawSyscall6(trap, a1, a2, a3, a4, 0, 0)
	for errno == unix.EINTR {
		n, _, errno = unix.Syscall6(trap, a1, a2, a3, a4, 0, 0)
	}
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// transfer calls read, write or pread.
func transfer(trap uintptr, fd int, b []byte, offset int64) (int, error) {
	return call(trap, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), uintptr(offset))
}

// socket is a blocking socket with a receive buffer.
type socket struct {
	fd     int
	buffer []byte
	unread []byte // a part of buffer
}

// newSocket takes a connection away from Go's poller.
func newSocket(c net.Conn) socket {
	f := must(c.(interface{ File() (*os.File, error) }).File())
	fd := must(unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0))
	check(f.Close())
	check(c.Close())
	check(unix.SetNonblock(fd, false))
	return socket{fd: fd, buffer: make([]byte, 3*recordBytes)}
}

// fill reads once, and reports whether the peer is still connected.
func (s *socket) fill() bool {
	kept := copy(s.buffer, s.unread)
	n, err := transfer(unix.SYS_READ, s.fd, s.buffer[kept:], 0)
	s.unread = s.buffer[:kept+n]
	return err == nil && n > 0
}

// send writes b. If the peer has disconnected, the next fill reports that.
func (s *socket) send(b []byte) {
	for len(b) > 0 {
		n, err := transfer(unix.SYS_WRITE, s.fd, b, 0)
		if err != nil {
			return
		}
		b = b[n:]
	}
}

// poller waits for input on a few sockets.
type poller struct {
	fd     int
	events []unix.EpollEvent
}

// newPoller returns a poller whose events have a socket's position in fds as their Fd.
func newPoller(fds ...int) *poller {
	p := &poller{must(unix.EpollCreate1(unix.EPOLL_CLOEXEC)), make([]unix.EpollEvent, len(fds))}
	for i, fd := range fds {
		check(unix.EpollCtl(p.fd, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(i)}))
	}
	return p
}

// wait returns the sockets that have input. It yields the CPU between polls.
func (p *poller) wait() []unix.EpollEvent {
	for began, timeout := time.Now(), 0; ; {
		if n := must(call(unix.SYS_EPOLL_PWAIT, uintptr(p.fd), uintptr(unsafe.Pointer(&p.events[0])), uintptr(len(p.events)), uintptr(timeout))); n > 0 {
			return p.events[:n]
		}
		must(call(unix.SYS_SCHED_YIELD, 0, 0, 0, 0))
		if time.Since(began) >= pollTime {
			timeout = -1
		}
	}
}
