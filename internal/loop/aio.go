// This file submits disk I/O with Linux AIO, so that it completes on the loop.

package loop

import (
	"errors"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// aioDepth bounds a loop's disk operations in flight.
const aioDepth = 512

// IO is a direct read, a direct write or an fdatasync.
type IO struct {
	FD   int
	Data []byte // nil for an fdatasync
	Off  int64
	Sync bool // the write completes once it is durable
	Read bool
	// NoWait makes the operation complete with EAGAIN if its submission would block.
	NoWait bool
	// Done is called on the loop with the number of bytes transferred.
	Done func(n int, err error)
}

// iocb and ioEvent are the structures of linux/aio_abi.h on a little-endian machine.
type iocb struct {
	tag                    uint64
	_, rwFlags             uint32
	opcode, _              uint16
	fd                     uint32
	buffer, length, offset uint64
	_                      uint64
	flags, eventFD         uint32
}

type ioEvent struct {
	tag, _    uint64
	result, _ int64
}

const (
	opRead      = 0
	opWrite     = 1
	opFdatasync = 3
	flagEventFD = 1
)

// aio is a loop's AIO context. It is set up for the first operation.
type aio struct {
	once    sync.Once
	err     error // why there is no context
	context uintptr
	eventFD int

	// guarded by Loop.mu
	inFlight map[uint64]*request
	lastTag  uint64
}

// request is an operation in flight. It keeps the kernel's pointers valid.
type request struct {
	io   IO
	iocb iocb
	list [1]*iocb
}

func (l *Loop) setUpAIO() (err error) {
	a := &l.aio
	if a.eventFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return os.NewSyscallError("eventfd", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, aioDepth, uintptr(unsafe.Pointer(&a.context)), 0); errno != 0 {
		return errors.Join(os.NewSyscallError("io_setup", errno), closeAll(a.eventFD))
	}
	a.inFlight = map[uint64]*request{}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, err = l.register(a.eventFD, readEvents, func(uint32) { l.reap() })
	return err
}

// Submit starts an operation. If it returns an error, nothing has happened, and the caller should use
// ordinary system calls. Submit may block on a file system's locks or on a hung disk, so it belongs in
// a function given to Later, where it holds up no task.
func (l *Loop) Submit(io IO) error {
	a := &l.aio
	if a.once.Do(func() { a.err = l.setUpAIO() }); a.err != nil {
		return a.err
	}
	r := &request{io: io, iocb: iocb{opcode: opFdatasync, fd: uint32(io.FD), flags: flagEventFD, eventFD: uint32(a.eventFD)}}
	if r.list[0] = &r.iocb; io.Data != nil {
		r.iocb.opcode, r.iocb.length, r.iocb.offset = opWrite, uint64(len(io.Data)), uint64(io.Off)
		r.iocb.buffer = uint64(uintptr(unsafe.Pointer(unsafe.SliceData(io.Data))))
		if io.Read {
			r.iocb.opcode = opRead
		} else if io.Sync {
			r.iocb.rwFlags = unix.RWF_DSYNC
		}
		if io.NoWait {
			r.iocb.rwFlags |= unix.RWF_NOWAIT
		}
	}
	l.mu.Lock()
	a.lastTag++
	r.iocb.tag = a.lastTag
	a.inFlight[r.iocb.tag] = r
	l.mu.Unlock()
	_, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, a.context, 1, uintptr(unsafe.Pointer(&r.list)))
	if errno == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(a.inFlight, r.iocb.tag)
	return os.NewSyscallError("io_submit", errno)
}

// reap queues the callbacks of the completed operations. The caller must hold l.mu.
func (l *Loop) reap() {
	var events [32]ioEvent
	var noWait unix.Timespec
	for {
		n, _, errno := unix.RawSyscall6(unix.SYS_IO_GETEVENTS, l.aio.context, 0, uintptr(len(events)),
			uintptr(unsafe.Pointer(&events)), uintptr(unsafe.Pointer(&noWait)), 0)
		if errno == unix.EINTR {
			continue
		} else if errno != 0 {
			panic("io_getevents: " + errno.Error()) // cannot happen: the context and the addresses are valid
		}
		for _, e := range events[:n] {
			done := l.aio.inFlight[e.tag].io.Done
			delete(l.aio.inFlight, e.tag)
			if e.result < 0 {
				l.later.Add(func(*Loop) { done(0, unix.Errno(-e.result)) })
			} else {
				l.later.Add(func(*Loop) { done(int(e.result), nil) })
			}
		}
		if int(n) < len(events) {
			return
		}
	}
}
