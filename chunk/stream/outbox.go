// Package stream sends and receives proto/wire frames on one connection. An Outbox collects frames
// and writes them in batches, and a Reader returns every frame that it has buffered.
//
// Both preserve order and minimize system calls, and no goroutine handoff occurs while the socket
// accepts data. Dialing, pings and failure detection are in chunk/client, and serving is in
// chunk/server.
package stream

import (
	"cmp"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// slabBytes is the maximum size of one write call. It holds about 30 writes of 4 KiB, so that a
// typical queue depth goes out in one or two calls.
const slabBytes = 128 << 10

// recordBytes is the data that fits into a sealed slab.
const recordBytes = slabBytes - keyring.RecordHead - keyring.RecordTail

var slabs = sync.Pool{New: func() any { return new([slabBytes]byte) }}

// Outbox collects frames for one connection. Everything appended is copied or written, so the
// caller keeps its buffers, except the data of a Pooled reply. Flush is a combining flush: a caller
// that finds no write in progress writes everything queued, and other callers leave their frames to
// it. Only Drained and Stop wait for the socket. Data that the socket does not accept at once is left
// to a goroutine that runs until the outbox is empty.
//
// Copying costs 0.2 µs per 4 KiB. Writing from the caller's memory would require that memory to
// stay untouched until the kernel has it, even after the operation was completed by excluding this
// replica. nbd/internal/socket does write from the caller's memory, which is faster for large data and
// slower for small frames (see BenchmarkOutboxes there), so both exist.
type Outbox struct {
	conn net.Conn
	raw  syscall.RawConn // nil: non-blocking writes are not possible
	try  attempt         // belongs to the goroutine that is writing

	mu      sync.Mutex
	changed *sync.Cond      // signaled when bytes falls, busy is cleared or err is set
	seal    *keyring.Sealer // nil: frames are sent unencrypted
	chains  wire.Chains     // of the requests that were appended
	rest    []byte          // the part of the current slab, already sealed, that the socket did not accept
	queue   []part          // in order; a slab at the end still accepts frames
	bytes   int             // appended and not yet accepted by the socket; ≥ the bytes in queue
	busy    bool            // one goroutine is writing
	corked  bool            // frames are only collected
	err     error           // why writing has stopped; nil while alive
}

// part is a slab, or the unwritten rest of a reply's data.
type part struct {
	b      []byte
	pooled []byte // all of that data; nil for a slab
}

// NewOutbox returns an outbox for conn. Direct writes to the socket need a
// syscall.Conn; other connections are written by a goroutine.
func NewOutbox(conn net.Conn) (*Outbox, error) {
	o := &Outbox{conn: conn}
	o.changed = sync.NewCond(&o.mu)
	if sc, ok := conn.(syscall.Conn); ok {
		raw, err := sc.SyscallConn()
		if err != nil {
			return nil, status.Errorf(status.Unavailable, "cannot access the socket: %w", err)
		}
		o.raw, o.try.run = raw, o.try.write
	}
	return o, nil
}

// Seal makes the outbox send everything as encrypted records. It must be called before anything is
// appended.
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
		b := o.room(frameRoom + 4*len(q.Sums) + 16*len(q.Tags) + entryRoom*len(q.Entries) + 4*len(q.Chain))
		o.grown(o.chains.AppendRequest(b, q), len(b))
		o.data(o.through(q.Data))
	}
}

// Replies appends replies, and takes over the data of those that are Pooled. They are dropped when the outbox
// has stopped.
func (o *Outbox) Replies(rs ...*wire.Reply) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range rs {
		if o.err != nil {
			return
		}
		b := o.room(frameRoom + 8*len(r.Digests) + entryRoom*len(r.Entries) + len(r.Detail))
		o.grown(wire.AppendReply(b, r), len(b))
		if r.Pooled && worthKeeping(r.Data) {
			o.queue, o.bytes = append(o.queue, part{r.Data, r.Data}), o.bytes+len(r.Data)
		} else if o.data(r.Data); r.Pooled {
			buffers.Put(r.Data)
		}
	}
}

// worthKeeping reports whether data should be queued without a copy. With the slab of its header, it then takes
// less than twice the memory that Pending counts.
func worthKeeping(d []byte) bool { return len(d) >= 2*slabBytes && 4*len(d) >= 3*cap(d) }

// Frames appends frames that are already encoded.
func (o *Outbox) Frames(b []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err == nil {
		o.data(b)
	}
}

// Upper bounds on the sizes of a frame's parts. An underestimate only costs a copy.
const (
	frameRoom = wire.HeaderBytes + 96
	entryRoom = 48
)

// room returns the last slab, or a new one, with n bytes free.
func (o *Outbox) room(n int) []byte {
	if k := len(o.queue); k > 0 && o.queue[k-1].pooled == nil && o.left(o.queue[k-1].b) >= n {
		return o.queue[k-1].b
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
	o.queue = append(o.queue, part{b: b})
	return b
}

// left returns the free space in a slab.
func (o *Outbox) left(b []byte) int {
	if o.seal != nil {
		return cap(b) - len(b) - keyring.RecordTail
	}
	return cap(b) - len(b)
}

// grown puts the last slab back after bytes were appended to it.
func (o *Outbox) grown(b []byte, before int) {
	o.queue[len(o.queue)-1].b = b
	o.bytes += len(b) - before
}

// through writes large data directly from the caller's memory, after the one queued slab, as far as
// the socket accepts it without blocking. Sealing is then the only copy. It returns the unwritten
// rest.
func (o *Outbox) through(d []byte) []byte {
	if len(d) < slabBytes || o.raw == nil || o.busy || o.corked || o.rest != nil || len(o.queue) != 1 {
		return d
	}
	head := o.queue[0].b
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
		n := min(len(d), recordBytes)
		b, d = o.seal.SealInto(slabs.Get().(*[slabBytes]byte)[:], d[:n]), d[n:]
		o.bytes += len(b)
	}
	return d
}

// putNow writes a slab without blocking and reports whether the socket accepted all of it.
func (o *Outbox) putNow(b []byte) bool {
	n, err := o.writeNow(b)
	return !o.account(b, n, err) && o.err == nil
}

// data appends bytes, across slabs if necessary.
func (o *Outbox) data(d []byte) {
	for len(d) > 0 {
		b := o.room(1)
		n := min(len(d), o.left(b))
		o.grown(append(b, d[:n]...), len(b))
		d = d[n:]
	}
}

// Cork makes Flush do nothing until Uncork.
func (o *Outbox) Cork() {
	o.mu.Lock()
	o.corked = true
	o.mu.Unlock()
}

// Uncork flushes the frames collected since Cork.
func (o *Outbox) Uncork() {
	o.Loosen()
	o.Flush()
}

// Loosen is Uncork, but leaves the frames to the next Flush.
func (o *Outbox) Loosen() {
	o.mu.Lock()
	o.corked = false
	o.mu.Unlock()
}

// Pending returns the number of bytes that the socket has not accepted yet.
func (o *Outbox) Pending() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.bytes
}

// Flush writes everything queued, as far as the socket accepts it without blocking, unless another
// goroutine is already writing.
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

// attempt is a write without blocking. It is reused, because a closure would be allocated for each.
type attempt struct {
	run  func(fd uintptr) bool // write
	rest []byte
	err  error
}

func (a *attempt) write(fd uintptr) bool {
	for len(a.rest) > 0 && (a.err == nil || a.err == unix.EINTR) {
		var n int
		n, a.err = loop.Write(int(fd), a.rest)
		a.rest = a.rest[n:]
	}
	return true
}

// writeNow writes as much as the socket accepts without blocking.
func (o *Outbox) writeNow(b []byte) (int, error) {
	o.try.rest, o.try.err = b, nil
	closed := o.raw.Write(o.try.run)
	n := len(b) - len(o.try.rest)
	if o.try.rest = nil; o.try.err == unix.EAGAIN {
		return n, errWouldBlock
	}
	return n, cmp.Or(o.try.err, closed)
}

// write drains the outbox using put. The caller has set busy. It is cleared by write, or by the
// goroutine that write starts when the socket is full.
func (o *Outbox) write(put func([]byte) (int, error)) {
	for {
		p, seal := o.first()
		if p.b == nil {
			return
		}
		b := p.slab(seal)
		n, err := put(b)
		if o.wrote(b, n, err) {
			go o.write(o.conn.Write)
			return
		}
	}
}

// first returns the next bytes to write, and a sealer if they must still be sealed. The rest of a
// partly written slab is already sealed; a new slab is sealed once it accepts no more frames. If
// nothing is queued, first clears busy.
func (o *Outbox) first() (part, *keyring.Sealer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if b := o.rest; b != nil && o.err == nil {
		o.rest = nil
		return part{b: b}, nil
	}
	if len(o.queue) == 0 || o.err != nil {
		o.busy = false
		o.changed.Broadcast()
		return part{}, nil
	}
	p := o.queue[0]
	if p.pooled != nil && len(p.b) > recordBytes {
		o.queue[0].b = p.b[recordBytes:]
	} else {
		o.queue = slices.Delete(o.queue, 0, 1)
	}
	if o.seal != nil {
		o.bytes += keyring.RecordHead + keyring.RecordTail
	}
	return p, o.seal
}

// slab returns a result of first as it is written. Of a reply's data it takes one record, and recycles the
// data after the last.
func (p part) slab(seal *keyring.Sealer) []byte {
	if p.pooled == nil && seal == nil {
		return p.b
	} else if p.pooled == nil {
		return seal.Seal(p.b)
	}
	b, text := slabs.Get().(*[slabBytes]byte)[:], p.b[:min(len(p.b), recordBytes)]
	if seal != nil {
		b = seal.SealInto(b, text)
	} else {
		b = b[:copy(b, text)]
	}
	if len(text) == len(p.b) {
		buffers.Put(p.pooled)
	}
	return b
}

// wrote accounts for n written bytes of b. It reports whether the rest must be written by a
// goroutine that may block.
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

// release returns a whole slab to the pool. A slab that was cut by a partial write is left to the
// garbage collector.
func release(b []byte) {
	if cap(b) == slabBytes {
		slabs.Put((*[slabBytes]byte)(b[:slabBytes]))
	}
}

// Drained waits until at most limit bytes are pending. If the outbox fails first, it returns the
// error.
func (o *Outbox) Drained(limit int) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.bytes > limit && o.err == nil {
		o.changed.Wait()
	}
	return o.err
}

// Fail makes the outbox drop everything from now on. The caller must close the connection, which
// wakes a blocked writer.
func (o *Outbox) Fail(err error) {
	o.mu.Lock()
	if o.err == nil {
		o.err = err
	}
	o.changed.Broadcast()
	o.mu.Unlock()
}

// Err returns the error that stopped the outbox, or nil.
func (o *Outbox) Err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.err
}

// Stop fails the outbox and waits for the writer to finish.
func (o *Outbox) Stop(err error) {
	o.Fail(err)
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.busy {
		o.changed.Wait()
	}
	for _, p := range o.queue {
		if p.pooled == nil {
			release(p.b)
		}
	}
	o.queue, o.rest, o.bytes = nil, nil, 0
}
