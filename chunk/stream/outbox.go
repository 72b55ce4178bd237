// Package stream moves frames over one connection: an outbox that gathers
// frames and writes them together, and a reader that gives out every frame it
// has buffered.
//
// Duty: bytes in order, few system calls, no hand-off between goroutines while
// the socket takes what it is given. Layer: F1. It does not dial, ping or
// decide who is dead (chunk/client), nor serve anything (chunk/server).
package stream

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// slabBytes is how much one write call is given at most: about 30 writes of
// 4 KiB, so that a usual queue depth goes out in one or two calls.
const slabBytes = 128 << 10

var slabs = sync.Pool{New: func() any { return new([slabBytes]byte) }}

// Outbox gathers frames for one connection. Everything appended is copied or written, so
// the caller keeps its buffers; one who appends and then finds nobody writing
// writes all there is (Flush), others leave theirs to him: a combining flush.
// Nothing here waits for the socket but Drained and Stop: what it does not take
// at once is left to a goroutine that lives until the outbox is empty.
//
// A copy costs 0.2 µs per 4 KiB and was preferred to writing from the caller's
// memory: that has to stay untouched until the kernel has it, also when its
// operation has long been answered by the exclusion of this replica. nbd/socket does
// write from there, and is faster with much data and slower with small frames
// (BenchmarkOutboxes there), so there are both.
type Outbox struct {
	conn net.Conn
	raw  syscall.RawConn // nil: no write without waiting

	mu      sync.Mutex
	changed *sync.Cond      // bytes fell, busy ended, or err was set
	seal    *keyring.Sealer // nil: frames go out as they are
	rest    []byte          // of the slab being written, as it goes out: what the socket did not take
	queue   [][]byte        // slabs in order; the last one still takes frames
	bytes   int             // appended and not yet taken by the socket; ≥ what queue holds
	busy    bool            // one goroutine is writing
	corked  bool            // frames are gathered only
	err     error           // why nothing is written any more; nil while alive
}

// NewOutbox returns an outbox over conn. Writing straight to the socket needs a
// *net.TCPConn or *net.UnixConn; any other kind is written by a goroutine.
func NewOutbox(conn net.Conn) (*Outbox, error) {
	o := &Outbox{conn: conn}
	o.changed = sync.NewCond(&o.mu)
	if sc, ok := conn.(syscall.Conn); ok {
		raw, err := sc.SyscallConn()
		if err != nil {
			return nil, status.Errorf(status.Unavailable, "cannot reach the socket: %w", err)
		}
		o.raw = raw
	}
	return o, nil
}

// Seal makes what is appended from now on leave as records. Nothing has been appended yet.
func (o *Outbox) Seal(s *keyring.Sealer) {
	o.mu.Lock()
	o.seal = s
	o.mu.Unlock()
}

// Requests appends requests. They are dropped when the outbox has stopped.
func (o *Outbox) Requests(qs ...*wire.Request) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, q := range qs {
		if o.err != nil {
			return
		}
		b := o.room(frameRoom + 4*len(q.Sums) + 16*len(q.Tags) + entryRoom*len(q.Entries))
		o.grown(wire.AppendRequest(b, q), len(b))
		o.data(o.through(q.Data))
	}
}

// Replies appends replies. They are dropped when the outbox has stopped.
func (o *Outbox) Replies(rs ...*wire.Reply) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range rs {
		if o.err != nil {
			return
		}
		b := o.room(frameRoom + 8*len(r.Digests) + entryRoom*len(r.Entries) + len(r.Detail))
		o.grown(wire.AppendReply(b, r), len(b))
		o.data(r.Data)
	}
}

// Frames appends frames that are encoded already.
func (o *Outbox) Frames(b []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err == nil {
		o.data(b)
	}
}

// Upper bounds of a frame's parts. One that is too small costs a copy, no more.
const (
	frameRoom = wire.HeaderBytes + 96
	entryRoom = 48
)

// room returns the last slab, or a new one, with n bytes free.
func (o *Outbox) room(n int) []byte {
	if k := len(o.queue); k > 0 && o.left(o.queue[k-1]) >= n {
		return o.queue[k-1]
	}
	head, around := 0, 0
	if o.seal != nil {
		head, around = keyring.RecordHead, keyring.RecordHead+keyring.RecordTail
	}
	var b []byte
	if n+around <= slabBytes {
		b = slabs.Get().(*[slabBytes]byte)[:head]
	} else {
		b = make([]byte, head, n+around)
	}
	o.queue = append(o.queue, b)
	return b
}

// left is what a slab still takes.
func (o *Outbox) left(b []byte) int {
	if o.seal != nil {
		return cap(b) - len(b) - keyring.RecordTail
	}
	return cap(b) - len(b)
}

// grown puts the last slab back after bytes were appended to it.
func (o *Outbox) grown(b []byte, before int) {
	o.queue[len(o.queue)-1] = b
	o.bytes += len(b) - before
}

// through writes large data from the caller's memory, behind the one slab that waits, as far as
// the socket takes it at once. Sealing is the only copy then. It returns what is left.
func (o *Outbox) through(d []byte) []byte {
	if len(d) < slabBytes || o.raw == nil || o.busy || o.corked || o.rest != nil || len(o.queue) != 1 {
		return d
	}
	head := o.queue[0]
	o.queue = o.queue[:0]
	if o.seal != nil {
		o.bytes += keyring.RecordHead + keyring.RecordTail
		head = o.seal.Seal(head)
	}
	for b := head; o.putNow(b); {
		if o.seal == nil {
			n, err := o.writeNow(d)
			if err != nil && !errors.Is(err, errWouldBlock) {
				o.err = err
			}
			return d[n:]
		}
		if len(d) == 0 {
			break
		}
		n := min(len(d), slabBytes-keyring.RecordHead-keyring.RecordTail)
		b, d = o.seal.SealInto(slabs.Get().(*[slabBytes]byte)[:], d[:n]), d[n:]
		o.bytes += len(b)
	}
	return d
}

// putNow reports whether the socket has taken a whole slab at once.
func (o *Outbox) putNow(b []byte) bool {
	n, err := o.writeNow(b)
	return !o.account(b, n, err) && o.err == nil
}

// data appends bytes, over slab limits where need be.
func (o *Outbox) data(d []byte) {
	for len(d) > 0 {
		b := o.room(1)
		n := min(len(d), o.left(b))
		o.grown(append(b, d[:n]...), len(b))
		d = d[n:]
	}
}

// Cork makes Flush gather only, until Uncork.
func (o *Outbox) Cork() {
	o.mu.Lock()
	o.corked = true
	o.mu.Unlock()
}

// Uncork flushes what was gathered.
func (o *Outbox) Uncork() {
	o.mu.Lock()
	o.corked = false
	o.mu.Unlock()
	o.Flush()
}

// Pending returns how many bytes the socket has not taken.
func (o *Outbox) Pending() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.bytes
}

// Flush writes all there is, as far as the socket takes it without waiting,
// unless somebody is writing already.
func (o *Outbox) Flush() {
	o.mu.Lock()
	if o.busy || o.corked || o.err != nil || o.bytes == 0 {
		o.mu.Unlock()
		return
	}
	o.busy = true
	if o.raw == nil {
		o.mu.Unlock()
		go o.write(o.conn.Write)
		return
	}
	o.mu.Unlock()
	o.write(o.writeNow)
}

var errWouldBlock = errors.New("the socket is full")

// writeNow writes what the socket takes at once.
func (o *Outbox) writeNow(b []byte) (int, error) {
	var n int
	var err error
	cerr := o.raw.Write(func(fd uintptr) bool {
		for n < len(b) && err == nil {
			var k int
			k, err = unix.Write(int(fd), b[n:])
			n += max(k, 0)
			if errors.Is(err, unix.EINTR) {
				err = nil
			}
		}
		return true
	})
	if err == nil {
		err = cerr
	}
	if errors.Is(err, unix.EAGAIN) {
		err = errWouldBlock
	}
	return n, err
}

// write empties the outbox by put. The caller has set busy; write, or the
// goroutine it starts when the socket is full, clears it.
func (o *Outbox) write(put func([]byte) (int, error)) {
	for {
		b, seal := o.first()
		if b == nil {
			return
		}
		if seal != nil {
			b = seal.Seal(b)
		}
		n, err := put(b)
		if o.wrote(b, n, err) {
			go o.write(o.conn.Write)
			return
		}
	}
}

// first returns what is to be written next, and what seals it if that is to be done: the
// rest of a slab has been sealed, and a new one is once it takes no more frames. It
// clears busy when there is nothing.
func (o *Outbox) first() ([]byte, *keyring.Sealer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if b := o.rest; b != nil && o.err == nil {
		o.rest = nil
		return b, nil
	}
	if len(o.queue) == 0 || o.err != nil {
		o.busy = false
		o.changed.Broadcast()
		return nil, nil
	}
	b := o.queue[0]
	copy(o.queue, o.queue[1:])
	o.queue[len(o.queue)-1] = nil
	o.queue = o.queue[:len(o.queue)-1]
	if o.seal != nil {
		o.bytes += keyring.RecordHead + keyring.RecordTail
	}
	return b, o.seal
}

// wrote accounts for n bytes of b. It reports whether the rest is to be written
// by somebody who may wait.
func (o *Outbox) wrote(b []byte, n int, err error) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.account(b, n, err)
}

// account is wrote with the lock held.
func (o *Outbox) account(b []byte, n int, err error) bool {
	o.bytes -= n
	o.changed.Broadcast()
	if n < len(b) && err == nil {
		err = io.ErrShortWrite
	}
	if errors.Is(err, errWouldBlock) {
		o.rest = b[n:]
		return true
	}
	if err != nil && o.err == nil {
		o.err = err
	}
	release(b)
	return false
}

// release gives a whole slab back. One that was cut by a partial write is left
// to the garbage collector.
func release(b []byte) {
	if cap(b) == slabBytes {
		slabs.Put((*[slabBytes]byte)(b[:slabBytes]))
	}
}

// Drained waits until at most limit bytes are pending, and returns why nothing
// is written any more if that comes first.
func (o *Outbox) Drained(limit int) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.bytes > limit && o.err == nil {
		o.changed.Wait()
	}
	return o.err
}

// Fail makes the outbox drop everything from now on. The caller closes the
// connection, which wakes a writer that waits.
func (o *Outbox) Fail(err error) {
	o.mu.Lock()
	if o.err == nil {
		o.err = err
	}
	o.changed.Broadcast()
	o.mu.Unlock()
}

// Err returns why nothing is written any more; nil while alive.
func (o *Outbox) Err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.err
}

// Stop fails the outbox and waits until nobody writes.
func (o *Outbox) Stop(err error) {
	o.Fail(err)
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.busy {
		o.changed.Wait()
	}
	for _, b := range o.queue {
		release(b)
	}
	o.queue, o.rest, o.bytes = nil, nil, 0
}
