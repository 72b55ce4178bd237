// This file holds the eventfds and the socket that a front end passes. The front end shares their
// flags and can make them blocking at any time, so nothing here relies on O_NONBLOCK.

package vhost

import (
	"errors"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

func checkEventfd(fd int) error {
	kind, err := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
	if err == nil && kind != "anon_inode:[eventfd]" {
		err = invalid("a virtqueue's file descriptor is not an eventfd")
	}
	return err
}

// heldFD is a descriptor that can be replaced while it is in use. The zero value holds none.
type heldFD struct {
	mu     sync.Mutex // held during each use
	swap   sync.Mutex // serializes set; fd and open change under both locks
	fd     int
	open   bool
	closed bool // permanently
}

// blockedAfter is how long a use may take before it is taken to be blocked.
const blockedAfter = 10 * time.Millisecond

// set replaces the descriptor; -1 stands for none. With last, it also rejects all later ones.
func (h *heldFD) set(fd int, last bool) (err error) {
	h.swap.Lock()
	defer h.swap.Unlock()
	for !h.mu.TryLock() {
		// A write to an eventfd blocks while its counter is full. Emptying it loses no interrupt,
		// because a new descriptor is always signaled.
		time.Sleep(blockedAfter)
		if h.open {
			_, _ = unix.Preadv2(h.fd, [][]byte{make([]byte, 8)}, -1, unix.RWF_NOWAIT) // it may be empty
		}
	}
	defer h.mu.Unlock()
	if h.open {
		err = unix.Close(h.fd)
	}
	if h.closed && fd >= 0 {
		fd, err = -1, errors.Join(err, unix.Close(fd))
	}
	h.fd, h.open, h.closed = fd, fd >= 0, h.closed || last
	return err
}

// use calls f with the descriptor, if there is one.
func (h *heldFD) use(f func(fd int) error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.open {
		return nil
	}
	return f(h.fd)
}

var one = u64(1)

// signal increments an eventfd.
func (h *heldFD) signal() error {
	return h.use(func(fd int) error {
		for {
			switch _, err := unix.Write(fd, one); err {
			case unix.EINTR:
			case unix.EAGAIN: // the counter is full, so it is signaled already
				return nil
			default:
				return os.NewSyscallError("write", err)
			}
		}
	})
}

// send writes a message to a socket without waiting.
func (h *heldFD) send(b []byte) error {
	return h.use(func(fd int) error {
		return os.NewSyscallError("sendmsg", unix.Sendmsg(fd, b, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL))
	})
}
