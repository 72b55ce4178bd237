// Package socket provides non-blocking sends on a stream connection. Frames from many goroutines
// are combined into few writes.
//
// Each connection has an [Outbox]. The goroutine that fills it writes it immediately, and a
// background goroutine takes over only while the peer is not accepting data. The package knows no
// protocol, does not read, and does not limit the outbox: its users must limit what they have in
// flight.
//
// chunk/stream has an outbox that copies frames. That one is faster for small frames and this one
// for large data (BenchmarkOutboxes), so both exist.
package socket

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/loop"
)

// Owner is notified when a frame's bytes are no longer needed, because they were handed to the
// kernel or the connection failed. Sent is called once per frame, with no lock of this package
// held, and must not block.
type Owner interface{ Sent() }

// Outbox collects frames for one connection and writes them in order.
//
// Unlock writes the queued frames without blocking, so a frame usually needs no hand-off to another
// goroutine. If the kernel's buffer is full, or the connection is not a raw socket (TLS), a
// goroutine takes over until the outbox is empty. The caller must never block, because it may be an
// engine that also serves other clients.
type Outbox struct {
	nc     net.Conn
	raw    syscall.RawConn // nil if not a raw socket
	failed func(error)     // called once, on the first write error
	tryFn  func(fd uintptr) bool
	waitFn func(fd uintptr) bool

	mu      sync.Mutex // guards the fields below
	queue   batch      // frames not yet taken by the writer
	writing bool       // a writer is active and owns now, iov and werr
	err     error      // the connection has failed, so frames are dropped
	idle    chan struct{}

	now  batch
	iov  []unix.Iovec
	werr error
	flat []byte // TLS only: frames gathered into records
}

// batch is a sequence of frames. bufs are non-empty and in order.
type batch struct {
	bufs   [][]byte
	owners []Owner
}

func (b *batch) reset() {
	clear(b.bufs)
	clear(b.owners)
	b.bufs, b.owners = b.bufs[:0], b.owners[:0]
}

const (
	maxVectors = 512      // per writev; the kernel's limit is 1024
	maxRounds  = 4        // batches that one caller writes before a goroutine takes over
	maxFlat    = 64 << 10 // bytes gathered for one TLS write
)

// NewOutbox returns an outbox for nc. failed may be called from any goroutine that uses the outbox,
// with no lock held.
func NewOutbox(nc net.Conn, failed func(error)) (*Outbox, error) {
	o := &Outbox{nc: nc, failed: failed}
	o.tryFn = func(fd uintptr) bool { o.writev(fd); return true }
	o.waitFn = func(fd uintptr) bool { return o.writev(fd) }
	switch c := nc.(type) {
	case *net.TCPConn, *net.UnixConn, *loop.Conn:
		raw, err := c.(syscall.Conn).SyscallConn()
		if err != nil {
			return nil, fmt.Errorf("get the raw socket: %w", err)
		}
		o.raw = raw
	}
	return o, nil
}

// Lock starts a sequence of Add calls.
func (o *Outbox) Lock() { o.mu.Lock() }

// Add queues a frame: head followed by data, either of which may be empty. Neither may be modified
// until owner, which may be nil, is notified. The outbox must be locked.
func (o *Outbox) Add(head, data []byte, owner Owner) {
	if len(head) > 0 {
		o.queue.bufs = append(o.queue.bufs, head)
	}
	if len(data) > 0 {
		o.queue.bufs = append(o.queue.bufs, data)
	}
	if owner != nil {
		o.queue.owners = append(o.queue.owners, owner)
	}
}

// Unlock ends a sequence of Add calls and writes as much as the kernel accepts without blocking.
func (o *Outbox) Unlock() {
	if o.writing || (len(o.queue.bufs) == 0 && len(o.queue.owners) == 0) {
		o.mu.Unlock()
		return
	}
	o.writing = true
	o.mu.Unlock()
	for round := 0; o.take(); round++ {
		if o.raw == nil || round == maxRounds || !o.try() {
			go o.drain()
			return
		}
		o.notifyOwners()
	}
}

// take moves the queue to the writer's batch. If the queue is empty, it ends the writer's turn and
// returns false.
func (o *Outbox) take() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.queue.bufs) == 0 && len(o.queue.owners) == 0 {
		o.writing = false
		if o.idle != nil {
			close(o.idle)
			o.idle = nil
		}
		return false
	}
	o.now, o.queue = o.queue, o.now
	if o.err != nil {
		o.now.bufs = o.now.bufs[:0]
	}
	return true
}

// notifyOwners notifies the owners of a finished batch.
func (o *Outbox) notifyOwners() {
	for _, w := range o.now.owners {
		w.Sent()
	}
	o.now.reset()
}

// try writes as much of the batch as possible without blocking. It returns true if the batch is
// complete or the connection has failed.
func (o *Outbox) try() bool {
	if len(o.now.bufs) == 0 {
		return true
	}
	if err := o.raw.Write(o.tryFn); err != nil {
		o.fail(err)
	} else if o.werr != nil {
		o.fail(o.werr)
	}
	return len(o.now.bufs) == 0
}

// drain writes, blocking if necessary, until the outbox is empty. It starts with a batch that was
// already taken.
func (o *Outbox) drain() {
	for {
		var err error
		switch {
		case len(o.now.bufs) == 0:
		case o.raw == nil:
			err = o.writeFlat()
		default:
			if err = o.raw.Write(o.waitFn); err == nil {
				err = o.werr
			}
		}
		if err != nil {
			o.fail(err)
		}
		o.notifyOwners()
		if !o.take() {
			return
		}
	}
}

// writev hands the batch to the kernel. It returns true if the batch is complete or has failed
// (werr), and false if the write would block, leaving the rest in the batch.
func (o *Outbox) writev(fd uintptr) bool {
	for len(o.now.bufs) > 0 {
		o.iov = o.iov[:0]
		for _, b := range o.now.bufs[:min(len(o.now.bufs), maxVectors)] {
			v := unix.Iovec{Base: unsafe.SliceData(b)}
			v.SetLen(len(b))
			o.iov = append(o.iov, v)
		}
		n, err := loop.Writev(int(fd), o.iov)
		clear(o.iov)
		switch err {
		case nil:
			o.consume(n)
		case unix.EINTR:
		case unix.EAGAIN:
			return false
		default:
			o.werr = os.NewSyscallError("writev", err)
			return true
		}
	}
	return true
}

// consume removes n written bytes from the batch. It moves the remaining buffers to the front, so
// that the array can be reused for the next batch.
func (o *Outbox) consume(n int) {
	b := o.now.bufs
	i := 0
	for i < len(b) && n >= len(b[i]) {
		n -= len(b[i])
		i++
	}
	if i < len(b) {
		b[i] = b[i][n:]
	}
	k := copy(b, b[i:])
	clear(b[k:])
	o.now.bufs = b[:k]
}

// writeFlat writes the batch to a connection without vectored I/O, coalescing small frames.
func (o *Outbox) writeFlat() error {
	for _, b := range o.now.bufs {
		if len(o.flat)+len(b) > maxFlat {
			if err := o.flush(); err != nil {
				return err
			}
		}
		if len(b) >= maxFlat/2 {
			if err := o.flush(); err != nil {
				return err
			}
			if _, err := o.nc.Write(b); err != nil {
				return err
			}
			continue
		}
		o.flat = append(o.flat, b...)
	}
	return o.flush()
}

func (o *Outbox) flush() error {
	if len(o.flat) == 0 {
		return nil
	}
	_, err := o.nc.Write(o.flat)
	o.flat = o.flat[:0]
	return err
}

// fail drops the batch and all later frames, and reports the first failure.
func (o *Outbox) fail(err error) {
	o.now.bufs, o.werr, o.flat = o.now.bufs[:0], nil, o.flat[:0]
	o.mu.Lock()
	first := o.err == nil
	if first {
		o.err = err
	}
	o.mu.Unlock()
	if first && o.failed != nil {
		o.failed(err)
	}
}

// ErrSlow is returned by Finish when it times out.
var ErrSlow = errors.New("the peer did not accept the sent data in time")

// Finish waits, for at most patience, until all frames added so far have been written.
func (o *Outbox) Finish(patience time.Duration) error {
	o.mu.Lock()
	if !o.writing {
		err := o.err
		o.mu.Unlock()
		return err
	}
	if o.idle == nil {
		o.idle = make(chan struct{})
	}
	idle := o.idle
	o.mu.Unlock()
	select {
	case <-idle:
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.err
	case <-time.After(patience):
		return ErrSlow
	}
}
