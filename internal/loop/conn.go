// This file runs the reader of a socket on a loop.

package loop

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Socket is a *net.TCPConn or a *net.UnixConn.
type Socket interface {
	net.Conn
	syscall.Conn
}

// Conn is a socket that Serve can move from Go's poller to a loop. Until then it only forwards calls.
type Conn struct {
	Socket

	mu     sync.RWMutex // read-locked during each use of fd, none of which blocks
	task   *Task        // nil until the socket has moved
	fd     int
	watch  *watch
	moved  atomic.Bool // task is set
	closed atomic.Bool

	expired  atomic.Bool   // the read deadline has passed
	hungUp   atomic.Bool   // the end of the stream or an error is waiting, and no further event will come
	drained  bool          // reader only: the last read emptied the socket
	blocked  sync.Mutex    // held by a writer that waits for space
	writable chan struct{} // holds at most one signal
}

// NewConn returns a Conn for s, which must not be used directly any more.
func NewConn(s Socket) *Conn { return &Conn{Socket: s} }

// Wrap is NewConn if nc is a Socket. It returns other connections unchanged.
func Wrap(nc net.Conn) net.Conn {
	switch s := nc.(type) {
	case *net.TCPConn:
		return NewConn(s)
	case *net.UnixConn:
		return NewConn(s)
	}
	return nc
}

// movable is a Conn, or a type that embeds one.
type movable interface{ conn() *Conn }

func (c *Conn) conn() *Conn { return c }

// Serve runs reader, the only function that reads from nc from now on, and returns when it has. If nc
// is a Conn, reader runs as a task on the loop of a volume (see For). No write may be in progress, and
// there are no write deadlines afterwards.
func Serve(nc net.Conn, volume string, reader func()) {
	if m, ok := nc.(movable); ok && m.conn().move(volume) {
		m.conn().task.Run(reader)
	} else {
		reader()
	}
}

// Leave lets the reader of nc block on something other than Read. See Task.Leave.
func Leave(nc net.Conn) {
	if m, ok := nc.(movable); ok && m.conn().task != nil {
		m.conn().task.Leave()
	}
}

// move takes the socket from Go's poller, which lets go only of a descriptor that is closed.
func (c *Conn) move(volume string) bool {
	raw, err := c.Socket.SyscallConn()
	if err != nil {
		return false
	}
	l, err := For(volume)
	if err != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed.Load() || raw.Control(func(fd uintptr) { c.fd, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) }) != nil || err != nil {
		return false
	}
	t := l.NewTask()
	c.writable = make(chan struct{}, 1)
	if c.watch, err = t.watch(c.fd, func(events uint32) { c.notify(t, events) }); err != nil {
		_ = unix.Close(c.fd) // only a duplicate
		return false
	}
	c.task = t
	c.moved.Store(true)
	_ = c.Socket.Close() // likewise
	return true
}

func (c *Conn) notify(t *Task, events uint32) {
	const ends = unix.EPOLLHUP | unix.EPOLLERR
	if events&(ends|unix.EPOLLRDHUP) != 0 {
		c.hungUp.Store(true)
	}
	if events&(ends|unix.EPOLLOUT) != 0 {
		c.signalWritable()
	}
	if events != unix.EPOLLOUT {
		t.wake()
	}
}

func (c *Conn) signalWritable() {
	select {
	case c.writable <- struct{}{}:
	default:
	}
}

// Read implements net.Conn. On a loop, it lets the other tasks run first.
func (c *Conn) Read(b []byte) (int, error) {
	if c.task == nil {
		return c.Socket.Read(b)
	}
	if len(b) == 0 {
		return 0, nil
	}
	for empty := false; ; empty = c.drained {
		if c.drained && (empty || !c.hungUp.Load()) && !c.expired.Load() && !c.closed.Load() {
			c.task.Wait()
		} else {
			c.task.Yield()
		}
		n, err := c.read(b)
		c.drained = err == unix.EAGAIN || err == nil && n < len(b)
		switch {
		case err == unix.EAGAIN, err == unix.EINTR:
		case err != nil:
			return 0, c.opError("read", err)
		case n == 0:
			return 0, io.EOF
		default:
			return n, nil
		}
	}
}

func (c *Conn) read(b []byte) (int, error) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	switch {
	case c.closed.Load():
		return 0, net.ErrClosed
	case c.expired.Load():
		return 0, os.ErrDeadlineExceeded
	}
	return Read(c.fd, b)
}

// opError returns an error like those of package net.
func (c *Conn) opError(op string, err error) error {
	if errno, ok := err.(syscall.Errno); ok {
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: c.LocalAddr().Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// Write implements net.Conn. It blocks, so it must not be called on a loop.
func (c *Conn) Write(b []byte) (n int, err error) {
	if !c.moved.Load() {
		return c.Socket.Write(b)
	}
	var failure error
	err = rawConn{c: c}.Write(func(fd uintptr) bool {
		for n < len(b) && (failure == nil || failure == unix.EINTR) {
			var k int
			k, failure = Write(int(fd), b[n:])
			n += k
		}
		if failure != unix.EAGAIN {
			return true
		}
		failure = nil
		return false
	})
	if err == nil && failure != nil {
		err = c.opError("write", failure)
	}
	return n, err
}

// awaitSpace waits until a write may succeed. The loop reports space only meanwhile, because a Unix
// socket would otherwise wake it whenever the peer reads.
func (c *Conn) awaitSpace() error {
	c.blocked.Lock()
	defer c.blocked.Unlock()
	if err := c.report(readEvents | unix.EPOLLOUT); err != nil {
		return err
	}
	<-c.writable
	return c.report(readEvents)
}

func (c *Conn) report(events uint32) (err error) {
	if closed := c.use(func(int) { err = c.task.selectEvents(c.watch, events) }); closed != nil {
		return closed
	}
	return err
}

// use calls f with the socket after it has moved, unless it is closed.
func (c *Conn) use(f func(fd int)) error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.closed.Load() {
		return c.opError("write", net.ErrClosed)
	}
	f(c.fd)
	return nil
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	again := c.closed.Swap(true)
	if c.task == nil {
		c.mu.Unlock()
		return c.Socket.Close()
	}
	defer c.mu.Unlock()
	if again {
		return c.opError("close", net.ErrClosed)
	}
	c.task.Wake()
	c.signalWritable()
	return errors.Join(c.task.unwatch(c.watch), closeAll(c.fd))
}

// SetReadDeadline implements net.Conn. On a loop, t must be zero or in the past.
func (c *Conn) SetReadDeadline(t time.Time) error {
	expired := !t.IsZero() && time.Until(t) <= 0
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.task != nil && !expired && !t.IsZero() {
		return os.ErrNoDeadline
	}
	if c.expired.Store(expired); c.task == nil {
		return c.Socket.SetReadDeadline(t)
	}
	if expired {
		c.task.Wake()
	}
	return nil
}

// SetDeadline implements net.Conn. It fails on a loop.
func (c *Conn) SetDeadline(t time.Time) error {
	if c.moved.Load() {
		return os.ErrNoDeadline
	}
	return errors.Join(c.SetReadDeadline(t), c.Socket.SetWriteDeadline(t))
}

// SyscallConn implements syscall.Conn. The result stays valid when the socket moves, except for its
// Read.
func (c *Conn) SyscallConn() (syscall.RawConn, error) {
	raw, err := c.Socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	return rawConn{raw, c}, nil
}

type rawConn struct {
	syscall.RawConn
	c *Conn
}

func (r rawConn) Control(f func(fd uintptr)) error {
	if !r.c.moved.Load() {
		return r.RawConn.Control(f)
	}
	return r.c.use(func(fd int) { f(uintptr(fd)) })
}

func (r rawConn) Write(f func(fd uintptr) (done bool)) error {
	if !r.c.moved.Load() {
		return r.RawConn.Write(f)
	}
	for done := false; ; {
		if err := r.c.use(func(fd int) { done = f(uintptr(fd)) }); err != nil || done {
			return err
		}
		if err := r.c.awaitSpace(); err != nil {
			return err
		}
	}
}
