package server

import (
	"cmp"
	"io"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/internal/socket"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements the transmission phase. Its functions appear in the order of these stages:
//
//  1. read the reader's loop: everything received becomes one batch
//  2. decode headers and payloads are taken from the receive buffer
//  3. take a request is validated once and charged to the budget (budget.go)
//  4. submit the batch goes to the volume in one call
//  5. fill the socket is read again
//  6. Complete operations complete, on any goroutine and in any order
//  7. answer the reply is encoded into the request's own header buffer
//  8. Sent the kernel has the reply, so memory and budget are released
//
// A request needs no goroutine of its own, and no hand-off between goroutines if its volume
// completes it inline. Replies that complete together are sent with one writev.

// bufferBytes is the size of a connection's receive buffer, which fits a batch of 4 KiB writes at
// queue depth 32. Only the pages in use are touched.
const bufferBytes = 160 << 10

// request is one command, from the arrival of its header until its reply is sent.
type request struct {
	op      volume.Op
	failed  status.Kind // guarded by c.mu
	c       *conn
	req     nbd.Request
	series  *series       // of which it is a piece; usually nil
	buf     *nbd.Buffer   // data of a read or write
	asked   bool          // its operation was prepared for the volume
	held    int           // bytes of the connection's budget
	at      time.Duration // server time at which it was read
	data    []byte        // payload of the reply
	headLen int
	head    [headBytes]byte
}

// headBytes fits every reply header, including an error with its text.
const headBytes = 72

const (
	cacheBytes  = 1 << 20  // maximum prefetch for a CACHE hint
	maxExtents  = 4 << 10  // per BLOCK_STATUS reply; the client requests the rest
	statusBytes = 64 << 20 // range that one BLOCK_STATUS reply describes block by block
	statusLeast = 1 << 20  // and the least to which short extents reduce that for REQ_ONE
)

var requests = sync.Pool{New: func() any { return new(request) }}

// transmit runs the reader and returns when the connection should end. Without TLS, the reader runs on
// the volume's event loop.
func (c *conn) transmit() (err error) {
	loop.Serve(c.nc, c.name, func() { err = c.read() })
	return err
}

// read is the reader's loop.
func (c *conn) read() (err error) {
	for err == nil {
		err = c.decode()
		if err = cmp.Or(c.submit(), err); err == nil {
			err = c.fill()
		}
	}
	return err
}

// decode processes every request whose header is in the receive buffer.
func (c *conn) decode() error {
	c.validator.Size = c.vol.Size()
	for c.w-c.r >= nbd.RequestSize {
		req, ok := nbd.ParseRequest(c.buf[c.r:c.w])
		if !ok {
			return status.Errorf(status.Invalid, "the stream from the client is out of sync: no request magic")
		}
		if req.Type == nbd.CmdDisc {
			return errBye
		}
		if req.Type == nbd.CmdWrite && req.Len > nbd.MaxPayload {
			return status.Errorf(status.TooBig, "the client sent a write of %d bytes, more than %d", req.Len, nbd.MaxPayload)
		}
		c.r += nbd.RequestSize
		if err := c.take(req); err != nil {
			return err
		}
	}
	return nil
}

// take validates a request and adds it to the batch.
func (c *conn) take(req nbd.Request) error {
	kind := c.validator.Check(req)
	held := 0
	if req.Type == nbd.CmdWrite || kind == status.OK {
		held = cost(req)
	}
	switch g, err := c.reserve(held); {
	case err != nil:
		return err
	case g == grantPieces:
		return c.takeInPieces(req, kind)
	case g == grantRefuse:
		kind = status.Shutdown
	}
	r := c.newRequest(req, held)
	if req.Type == nbd.CmdWrite {
		if err := c.payload(r, kind == status.OK); err != nil {
			c.release(r)
			return err
		}
	}
	switch {
	case kind != status.OK:
		r.failed = kind
		r.answer(kind)
		c.answered = append(c.answered, r)
	case req.Type == nbd.CmdBlockStatus && c.largeHole(r):
		c.answered = append(c.answered, r)
	default:
		r.prepare()
		c.batch = append(c.batch, r)
	}
	return nil
}

func (c *conn) newRequest(req nbd.Request, held int) *request {
	r := requests.Get().(*request) // zeroed
	r.c, r.req, r.held, r.at = c, req, held, c.readAt
	return r
}

// payload reads a write's data, or discards it. If the data has not fully arrived, the requests
// decoded so far are submitted first.
func (c *conn) payload(r *request, want bool) error {
	n := int(r.req.Len)
	if want {
		r.buf = nbd.GetBuffer(n)
	}
	have := min(n, c.w-c.r)
	if want {
		copy(r.buf.Bytes, c.buf[c.r:c.r+have])
	}
	c.r += have
	if have == n {
		return nil
	}
	if err := c.submit(); err != nil {
		return err
	}
	var err error
	if want {
		_, err = io.ReadFull(c.nc, r.buf.Bytes[have:n])
	} else {
		_, err = io.CopyN(io.Discard, c.nc, int64(n-have))
	}
	if isDeadline(err) { // woken by kick; the request stays unanswered
		return errLeaving
	}
	c.readAt = c.s.now()
	return err
}

// prepare builds the volume operation for a request.
func (r *request) prepare() {
	r.op = volume.Op{Off: r.req.Off, Len: uint64(r.req.Len), FUA: r.req.Flags&nbd.CmdFUA != 0, User: r.c}
	r.asked = true
	switch r.req.Type {
	case nbd.CmdRead, nbd.CmdCache:
		r.op.Kind = volume.OpRead
		r.op.Len = uint64(r.held)
		r.buf = nbd.GetBuffer(r.held)
		r.op.Data, r.op.Exchange = r.buf.Bytes[:r.held], true
	case nbd.CmdWrite:
		r.op.Kind = volume.OpWrite
		r.op.Data = r.buf.Bytes[:r.req.Len]
	case nbd.CmdBlockStatus:
		r.describe()
	case nbd.CmdTrim:
		r.op.Kind = volume.OpTrim
	case nbd.CmdWriteZeroes:
		r.op.Kind, r.op.Allocate = volume.OpZero, r.req.Flags&nbd.CmdNoHole != 0
	case nbd.CmdFlush:
		r.op.Kind, r.op.Off, r.op.Len = volume.OpFlush, 0, 0
	}
}

// submit passes the batch to the volume and sends the replies that need no volume. Requests that
// were in the socket while the process was paused are not submitted, because their client may have
// timed them out.
func (c *conn) submit() error {
	c.sendAnswered()
	if len(c.batch) == 0 {
		return nil
	}
	now := c.s.now()
	if c.s.frozeSince(c.freezes, now) {
		return status.Errorf(status.Timeout, "the server was paused for longer than %v: the client must send its requests again", c.s.cfg.Unread)
	}
	if c.mayBeGivenUp() {
		return c.errUnread()
	}
	c.tellLateSiblings()
	c.mu.Lock()
	c.active = now
	for _, r := range c.batch {
		r.op.Waited = now - r.at
		c.inFlight[&r.op], c.ops = r, append(c.ops, &r.op)
	}
	c.mu.Unlock()
	clear(c.batch)
	c.batch = c.batch[:0]
	c.vol.Submit(c.ops)
	clear(c.ops)
	c.ops = c.ops[:0]
	return nil
}

// sendAnswered sends the replies of requests that never went to the volume.
func (c *conn) sendAnswered() {
	if len(c.answered) == 0 {
		return
	}
	now := c.s.now()
	c.out.Lock()
	c.mu.Lock()
	for _, r := range c.answered {
		c.stats.Note(r.req.Type, r.req.Len, now-r.at, r.failed != status.OK)
		c.out.Add(r.head[:r.headLen], r.data, r)
	}
	c.mu.Unlock()
	c.out.Unlock()
	clear(c.answered)
	c.answered = c.answered[:0]
}

// fill reads at least one byte from the socket.
func (c *conn) fill() error {
	c.w = copy(c.buf, c.buf[c.r:c.w]) // at most a partial header
	c.r = 0
	if now := c.s.now(); now-c.readAt > c.s.cfg.Unread {
		if now-c.waitedAt > c.s.cfg.Unread {
			return status.Errorf(status.Timeout, "the volume accepted no requests for %v: the client must send them again", c.s.cfg.Unread)
		}
		c.noteLate()
	}
	for {
		n, err := c.nc.Read(c.buf[c.w:])
		c.w += n
		c.readAt = c.s.now()
		switch {
		case n > 0 && c.left(): // data raced with the wake-up; treat it as unread
			return errLeaving
		case n > 0:
			return nil
		case err == nil:
			continue
		case !isDeadline(err):
			return err
		}
		if err := c.kicked(); err != nil {
			return err
		}
	}
}

// kicked handles a wake-up. Reading continues while requests are in flight whose replies the client
// must still receive.
func (c *conn) kicked() error {
	if err := c.nc.SetReadDeadline(time.Time{}); err != nil { // reset first, so that a later kick is not lost
		return err
	}
	if c.left() {
		return errLeaving
	}
	return nil
}

// left reports whether the reader should stop.
func (c *conn) left() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leaving == leaveSilently || (c.leaving == leaveRefusing && len(c.inFlight) == 0)
}

var _ volume.Completer = (*conn)(nil)

// Complete receives completed operations from the volume and sends their replies.
func (c *conn) Complete(ds []volume.Done) {
	now := c.s.now()
	c.out.Lock()
	c.mu.Lock()
	c.active = now
	for _, d := range ds {
		r := c.inFlight[d.Op]
		if r == nil {
			c.s.log.Error("nbd: the volume completed an operation twice", "export", c.name, "offset", d.Op.Off)
			continue
		}
		delete(c.inFlight, d.Op)
		if r.failed = d.Status; r.failed != status.OK {
			c.stats.Erred(r.failed, now)
			c.s.failed.Add(1)
		} else if r.op.Exchanged() { // the budget counts one buffer
			r.buf.Put()
			r.buf = nil
		}
		if r.series != nil {
			r.answerPiece()
		} else {
			r.answer(r.failed)
			c.stats.Note(r.req.Type, r.req.Len, now-r.at, r.failed != status.OK)
		}
		c.out.Add(r.head[:r.headLen], r.data, r)
	}
	last, leaving := len(c.inFlight) == 0, c.leaving != staying
	c.mu.Unlock()
	c.out.Unlock()
	if last {
		c.changed.Broadcast()
		if leaving {
			c.kick()
		}
	}
}

// answer encodes the reply. Data is sent from the operation's buffer.
func (r *request) answer(kind status.Kind) {
	head, cookie := r.head[:0], r.req.Cookie
	errno, structured := status.NBD(kind), r.c.validator.Structured
	r.data = nil
	switch {
	case r.req.Type == nbd.CmdBlockStatus && (errno == 0 || kind == status.IO): // an unreadable range is reported as data
		r.headLen = r.extents(kind == status.OK)
		return
	case errno != 0 && structured:
		head = nbd.AppendError(head, cookie, errno, kind.String())
	case errno != 0:
		head = nbd.AppendSimple(head, cookie, errno)
	case r.req.Type == nbd.CmdRead && structured:
		head, r.data = nbd.AppendDataHead(head, cookie, r.req.Off, r.req.Len), r.op.Data
	case r.req.Type == nbd.CmdRead:
		head, r.data = nbd.AppendSimple(head, cookie, 0), r.op.Data
	default:
		head = nbd.AppendSimple(head, cookie, 0)
	}
	r.headLen = len(head)
}

// largeHole immediately answers a BLOCK_STATUS that starts in a large unallocated range.
func (c *conn) largeHole(r *request) bool {
	x := c.vol.Extents(r.req.Off, uint64(r.req.Len))[0]
	if !x.Hole || x.Len < min(uint64(r.req.Len), statusBytes) {
		return false
	}
	r.data = nbd.AppendExtent(r.data, nbd.Extent{Len: uint32(x.Len), State: nbd.StateHole | nbd.StateZero})
	r.headLen = len(nbd.AppendStatusHead(r.head[:0], r.req.Cookie, c.validator.AllocID, 1))
	return true
}

// describe prepares an operation that queries the allocation of the blocks from the request's
// offset on.
func (r *request) describe() {
	from := r.req.Off - r.req.Off%ids.BlockSize
	to := min(r.req.Off+uint64(r.req.Len)+ids.BlockSize-1, from+statusBytes, r.c.vol.Size()/ids.BlockSize*ids.BlockSize)
	if span := r.c.statusSpan.Load(); span > 0 && r.req.Flags&nbd.CmdReqOne != 0 {
		to = min(to, from+span)
	}
	blocks := (max(to, from) - from) / ids.BlockSize
	r.buf = nbd.GetBuffer(int(blocks) + 1)
	r.op.Kind, r.op.Off, r.op.Len, r.op.States = volume.OpRead, from, blocks*ids.BlockSize, r.buf.Bytes[:blocks]
}

// extents encodes the blocks' allocation as the volume reported it, or as data if it is not known.
// It returns the length of the header.
func (r *request) extents(known bool) int {
	limit := maxExtents
	if r.req.Flags&nbd.CmdReqOne != 0 {
		limit = 1
	}
	end := r.req.Off + uint64(r.req.Len)
	count, left := 0, r.op.States
	if !known || len(left) == 0 { // a volume may end with a partial block
		left = nil
		r.data = nbd.AppendExtent(r.data, nbd.Extent{Len: r.req.Len})
		count = 1
	}
	for at := r.req.Off; len(left) > 0 && at < end && count < limit; count++ {
		n := 1
		for n < len(left) && left[n] == left[0] {
			n++
		}
		e := nbd.Extent{}
		if left[0] == volume.BlockHole {
			e.State = nbd.StateHole | nbd.StateZero
		}
		left = left[n:]
		stop := min(end, r.op.Off+r.op.Len-uint64(len(left))*ids.BlockSize)
		e.Len = uint32(stop - at)
		if limit == 1 { // QEMU asks for one extent at a time, and neighbours tend to be of similar length
			r.c.statusSpan.Store(max(statusLeast, 4*uint64(e.Len)))
		}
		r.data = nbd.AppendExtent(r.data, e)
		at = stop
	}
	return len(nbd.AppendStatusHead(r.head[:0], r.req.Cookie, r.c.validator.AllocID, count))
}

var _ socket.Owner = (*request)(nil)

// Sent releases the request once its reply has been sent.
func (r *request) Sent() { r.c.release(r) }

// release frees a request's budget and memory. The memory of a request that failed in the volume is
// left to the garbage collector: an engine whose epoch has ended completes operations whose data a
// replica's sender may still be reading.
func (c *conn) release(r *request) {
	c.refund(r.held)
	if r.failed != status.OK && r.asked {
		return
	}
	if r.buf != nil {
		r.buf.Put()
	}
	r.op.Release()
	*r = request{}
	requests.Put(r)
}
