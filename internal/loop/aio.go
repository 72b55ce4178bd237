// This file submits disk I/O with Linux AIO, so that it completes on the loop.

package loop

import (
	"errors"
	"os"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// aioDepth bounds a loop's disk operations in flight.
const aioDepth = 512

// MaxBatch bounds the operations of one Submit.
const MaxBatch = 64

// IO is a direct read, a direct write or an fdatasync. The loop owns it from Submit until its receiver has it.
type IO struct {
	FD   int
	Data []byte // nil for an fdatasync
	Off  int64
	Sync bool // the write completes once it is durable
	Read bool
	// NoWait makes the operation complete with EAGAIN if its submission would block.
	NoWait   bool
	Receiver Receiver
	User     any // for the receiver

	N   int // bytes transferred
	Err error

	iocb iocb
}

// Receiver gets its operations that have completed in one turn of a loop, on that loop. Its type must be comparable.
type Receiver interface {
	Completed(l *Loop, ios []*IO)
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
	inFlight []*IO    // by tag; keeps the kernel's pointers valid
	freeTags []uint64 // where inFlight is nil
}

func (l *Loop) setUpAIO() (err error) {
	a := &l.aio
	if a.eventFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return os.NewSyscallError("eventfd", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, aioDepth, uintptr(unsafe.Pointer(&a.context)), 0); errno != 0 {
		return errors.Join(os.NewSyscallError("io_setup", errno), closeAll(a.eventFD))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, err = l.register(a.eventFD, readEvents, func(uint32) { l.reap() })
	return err
}

// Submit starts up to MaxBatch operations, usually with one system call, and returns how many it has started.
// If that is not all, nothing has happened to the rest, and the error is that of the first of them; the caller
// should use ordinary system calls. Submit may block on a file system's locks or on a hung disk, so it belongs in
// a function given to Later, where it holds up no task.
func (l *Loop) Submit(ios ...*IO) (started int, err error) {
	a := &l.aio
	if a.once.Do(func() { a.err = l.setUpAIO() }); a.err != nil {
		return 0, a.err
	}
	var list [MaxBatch]*iocb
	l.mu.Lock()
	for i, io := range ios {
		list[i] = a.add(io)
	}
	l.mu.Unlock()
	for started < len(ios) { // the kernel stops at the first failure, and reports it only if it has started nothing
		n, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, a.context, uintptr(len(ios)-started), uintptr(unsafe.Pointer(&list[started])))
		if errno != 0 {
			l.mu.Lock()
			defer l.mu.Unlock()
			for _, io := range ios[started:] {
				a.remove(io.iocb.tag)
			}
			return started, os.NewSyscallError("io_submit", errno)
		}
		started += int(n)
	}
	return started, nil
}

// add registers an operation, and returns it as the kernel takes it.
func (a *aio) add(io *IO) *iocb {
	c := &io.iocb
	*c = iocb{tag: uint64(len(a.inFlight)), opcode: opFdatasync, fd: uint32(io.FD), flags: flagEventFD, eventFD: uint32(a.eventFD)}
	if last := len(a.freeTags) - 1; last >= 0 {
		c.tag, a.freeTags = a.freeTags[last], a.freeTags[:last]
		a.inFlight[c.tag] = io
	} else {
		a.inFlight = append(a.inFlight, io)
	}
	if io.Data == nil {
		return c
	}
	c.opcode, c.length, c.offset = opWrite, uint64(len(io.Data)), uint64(io.Off)
	c.buffer = uint64(uintptr(unsafe.Pointer(unsafe.SliceData(io.Data))))
	if io.Read {
		c.opcode = opRead
	} else if io.Sync {
		c.rwFlags = unix.RWF_DSYNC
	}
	if io.NoWait {
		c.rwFlags |= unix.RWF_NOWAIT
	}
	return c
}

func (a *aio) remove(tag uint64) *IO {
	io := a.inFlight[tag]
	a.inFlight[tag], a.freeTags = nil, append(a.freeTags, tag)
	return io
}

// reap queues the completed operations for their receivers. The caller must hold l.mu.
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
		ios := make([]*IO, n)
		for i, e := range events[:n] {
			io := l.aio.remove(e.tag)
			if ios[i], io.N, io.Err = io, int(e.result), nil; e.result < 0 {
				io.N, io.Err = 0, unix.Errno(-e.result)
			}
		}
		l.distribute(ios)
		if int(n) < len(events) {
			return
		}
	}
}

// distribute queues one call for each receiver, and keeps the order of its operations.
func (l *Loop) distribute(ios []*IO) {
	for len(ios) > 0 {
		to, n := ios[0].Receiver, 0
		for i, io := range ios {
			if io.Receiver == to {
				copy(ios[n+1:], ios[n:i])
				ios[n] = io
				n++
			}
		}
		own := slices.Clip(ios[:n])
		l.later.Add(func(l *Loop) { to.Completed(l, own) })
		ios = ios[n:]
	}
}
