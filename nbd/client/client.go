// Package client is a pipelined NBD client. cairn uses it in its commands, in benchmarks, and in
// tests that record a history of their requests.
//
// [Dial] opens an export by its URI and returns a [Client], which lasts as long as its connection.
// A Client implements io.ReaderAt and io.WriterAt, and [Client.Start] sends requests
// asynchronously, with many in flight and replies in any order. A [Patient] has the same methods,
// but reconnects and resends its requests when the connection is lost.
package client

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/internal/socket"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Req is one request. The client owns it, and Data, from Start until Done is called.
type Req struct {
	Type  uint16 // nbd.CmdRead, ...
	Flags uint16 // nbd.CmdFUA, ...
	Off   uint64
	Len   uint32 // in bytes; reads and writes use len(Data) instead
	Data  []byte // the payload of a write, or the destination of a read

	// Done is called exactly once, from one of the client's goroutines. It must not block, but may
	// call Start.
	Done func(*Req)

	Err     error        // result; status.Unknown if a modifying request was sent but never answered
	Extents []nbd.Extent // result of a BlockStatus; at least one extent
	User    any          // for the caller's use

	open atomic.Int32 // outstanding events: the reply, and the sender's use of Data
	c    *Client      // the client that last started it
	got  uint64       // bytes of a read received so far
	head [nbd.RequestSize]byte
}

// Client is one connection to one export. It is safe for concurrent use.
type Client struct {
	calls
	nc     net.Conn
	br     *bufio.Reader
	out    *socket.Outbox
	export nbd.Export

	structured bool
	describes  bool   // base:allocation was selected
	allocID    uint32 // its context ID, which may be any number

	mu      sync.Mutex // guards the fields below
	pending map[uint64]*Req
	cookie  uint64
	left    bool  // a disconnect was sent
	leaving error // the server is shutting down: send nothing, and disconnect once pending is empty
	err     error // the connection has ended

	closing sync.Once
	closed  error         // result of closing the connection
	done    chan struct{} // closed when the reader has ended
}

// Info returns the export's description from the handshake.
func (c *Client) Info() nbd.Export { return c.export }

// Size returns the export's size in bytes when the connection was opened.
func (c *Client) Size() uint64 { return c.export.Size }

// Structured reports whether structured replies were negotiated.
func (c *Client) Structured() bool { return c.structured }

// HasBlockStatus reports whether the server supports base:allocation.
func (c *Client) HasBlockStatus() bool { return c.describes }

// MaxBytes returns the maximum payload of one request.
func (c *Client) MaxBytes() uint32 {
	if m := c.export.MaxBlock; m != 0 && m < nbd.MaxPayload {
		return m
	}
	return nbd.MaxPayload
}

// Done returns a channel that is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.done }

// Start sends a request asynchronously. The caller must limit the number of requests in flight.
func (c *Client) Start(r *Req) {
	r.c, r.Err, r.Extents, r.got = c, nil, nil, 0
	if r.Type == nbd.CmdRead || r.Type == nbd.CmdWrite {
		r.Len = uint32(min(uint64(len(r.Data)), 1<<32-1))
	}
	if err := c.check(r); err != nil {
		r.Err = err
		r.Done(r)
		return
	}
	r.open.Store(2)
	c.out.Lock()
	c.mu.Lock()
	if over := cmp.Or(c.err, c.leaving); over != nil {
		r.Err = status.Errorf(status.Unavailable, "not sent: %w", over)
		c.mu.Unlock()
		c.out.Unlock()
		r.Done(r)
		return
	}
	c.cookie++
	c.pending[c.cookie] = r
	nbd.AppendRequest(r.head[:0], nbd.Request{Flags: r.Flags, Type: r.Type, Cookie: c.cookie, Off: r.Off, Len: r.Len})
	c.mu.Unlock()
	var data []byte
	if r.Type == nbd.CmdWrite {
		data = r.Data
	}
	c.out.Add(r.head[:], data, r)
	c.out.Unlock()
}

// check rejects requests that would make the server close the connection.
func (c *Client) check(r *Req) error {
	switch {
	case (r.Type == nbd.CmdRead || r.Type == nbd.CmdWrite) && uint64(len(r.Data)) > uint64(c.MaxBytes()):
		return status.Errorf(status.TooBig, "a request of %d bytes is over the server's limit of %d", len(r.Data), c.MaxBytes())
	case r.Type == nbd.CmdBlockStatus && !c.describes:
		return status.Errorf(status.Unsupported, "the server does not support block status")
	case r.Type == nbd.CmdDisc:
		return status.Errorf(status.Invalid, "a disconnect cannot be sent as a request: use Close")
	}
	return nil
}

var _ socket.Owner = (*Req)(nil)

// Sent implements socket.Owner: Data has been handed to the kernel, or the connection has failed.
func (r *Req) Sent() { r.settled() }

// settled completes the request once both the reply and the send have finished.
func (r *Req) settled() {
	if r.open.Add(-1) == 0 {
		r.Done(r)
	}
}

// start makes the connection ready for requests.
func (c *Client) start() error {
	out, err := socket.NewOutbox(c.nc, c.fail)
	if err != nil {
		return err
	}
	c.calls = calls{c}
	c.out, c.pending, c.done = out, map[uint64]*Req{}, make(chan struct{})
	go c.read()
	return nil
}

// read receives replies until the connection ends, then fails the pending requests.
func (c *Client) read() {
	defer close(c.done)
	var err error
	for err == nil {
		err = c.reply()
	}
	c.fail(err)
	c.mu.Lock()
	left := c.pending
	c.pending = nil
	err = c.err
	c.mu.Unlock()
	for _, r := range left {
		kind := status.Unknown
		if r.Type == nbd.CmdRead || r.Type == nbd.CmdBlockStatus || r.Type == nbd.CmdCache {
			kind = status.Unavailable
		}
		r.Err = status.Errorf(kind, "the request was sent and not answered: %w", err)
		r.settled()
	}
}

// fail ends the connection. The first error is kept.
func (c *Client) fail(err error) {
	c.mu.Lock()
	if c.err == nil {
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = status.Errorf(status.Unavailable, "the NBD server closed the connection")
		}
		c.err = err
	}
	c.mu.Unlock()
	if err := c.hangUp(); err != nil {
		c.mu.Lock()
		c.err = errors.Join(c.err, err)
		c.mu.Unlock()
	}
}

// hangUp closes the connection. Repeated calls return the same result.
func (c *Client) hangUp() error {
	c.closing.Do(func() { c.closed = c.nc.Close() })
	return c.closed
}

// reply reads one simple reply or one chunk.
func (c *Client) reply() error {
	magic, err := c.br.Peek(4)
	if err != nil {
		return err
	}
	n, err := nbd.ReplyHead(magic)
	if err != nil {
		return err
	}
	var head [nbd.StructuredSize]byte
	if _, err := io.ReadFull(c.br, head[:n]); err != nil {
		return err
	}
	ch, err := nbd.ParseChunk(head[:n])
	if err != nil {
		return err
	}
	c.mu.Lock()
	r := c.pending[ch.Cookie]
	if ch.Done {
		delete(c.pending, ch.Cookie)
	}
	c.mu.Unlock()
	if r == nil {
		return status.Errorf(status.Invalid, "the server answered request %d, which is not outstanding", ch.Cookie)
	}
	err = c.chunk(r, ch)
	if err != nil && ch.Done { // put it back, so that read fails it
		c.mu.Lock()
		c.pending[ch.Cookie] = r
		c.mu.Unlock()
	}
	if err != nil || !ch.Done {
		return err
	}
	if r.Err == nil {
		r.Err = c.complete(r)
	}
	c.leave(r)
	r.settled()
	return nil
}

// leave disconnects from a server that has replied ESHUTDOWN, once no request is pending.
func (c *Client) leave(r *Req) {
	c.mu.Lock()
	if c.leaving == nil && errors.Is(r.Err, status.Shutdown) {
		c.leaving = status.Errorf(status.Unavailable, "the NBD server is shutting down")
	}
	now := c.leaving != nil && len(c.pending) == 0 && !c.left
	c.left = c.left || now
	c.mu.Unlock()
	if now {
		c.disconnect()
	}
}

// disconnect sends NBD_CMD_DISC. The server then closes the connection.
func (c *Client) disconnect() {
	head := nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdDisc})
	c.out.Lock()
	c.out.Add(head, nil, nil)
	c.out.Unlock()
}

// complete checks that a successful reply was complete.
func (c *Client) complete(r *Req) error {
	switch {
	case r.Type == nbd.CmdRead && r.got != uint64(len(r.Data)):
		return status.Errorf(status.IO, "the server sent %d of %d bytes", r.got, len(r.Data))
	case r.Type == nbd.CmdBlockStatus && len(r.Extents) == 0:
		return status.Errorf(status.IO, "the server returned no extent")
	}
	return nil
}

// chunk processes the payload that follows one header. It returns connection errors, and stores
// request errors in r.
func (c *Client) chunk(r *Req, ch nbd.Chunk) error {
	if !ch.Structured {
		if c.structured && (r.Type == nbd.CmdRead || r.Type == nbd.CmdBlockStatus) {
			return status.Errorf(status.Invalid, "the server sent a simple reply, but structured replies were negotiated")
		}
		if ch.Errno != 0 {
			r.fail(ch.Errno, "")
			return nil
		}
		if r.Type == nbd.CmdRead {
			r.got = uint64(len(r.Data))
			_, err := io.ReadFull(c.br, r.Data)
			return err
		}
		return nil
	}
	if !c.structured {
		return status.Errorf(status.Invalid, "the server sent a structured reply, which was not negotiated")
	}
	if ch.Type == nbd.TypeOffsetData {
		return c.data(r, ch.Len)
	}
	payload := make([]byte, ch.Len) // bounded by ParseChunk
	if _, err := io.ReadFull(c.br, payload); err != nil {
		return err
	}
	switch {
	case ch.IsError():
		errno, text, err := nbd.ParseError(payload)
		if err != nil {
			return err
		}
		r.fail(errno, text)
	case ch.Type == nbd.TypeOffsetHole:
		off, n, err := nbd.ParseHole(payload)
		if err != nil {
			return err
		}
		part, err := r.part(off, n)
		if err != nil {
			return err
		}
		clear(part)
	case ch.Type == nbd.TypeBlockStatus:
		id, xs, err := nbd.ParseExtents(payload)
		if err != nil {
			return err
		}
		if id == c.allocID {
			r.Extents = xs
		}
	case ch.Type != nbd.TypeNone:
		return status.Errorf(status.Unsupported, "the server sent a chunk of unknown type %d", ch.Type)
	}
	return nil
}

// data reads a data chunk of n bytes, including its offset.
func (c *Client) data(r *Req, n uint32) error {
	var off [8]byte
	if n < 8 {
		return status.Errorf(status.Invalid, "the server sent a data chunk of %d bytes, which has no offset", n)
	}
	if _, err := io.ReadFull(c.br, off[:]); err != nil {
		return err
	}
	part, err := r.part(nbd.ParseOffset(off[:]), n-8)
	if err != nil {
		return err
	}
	_, err = io.ReadFull(c.br, part)
	return err
}

// part returns the part of a read's buffer for n bytes at export offset off.
func (r *Req) part(off uint64, n uint32) ([]byte, error) {
	if r.Type != nbd.CmdRead || off < r.Off || off-r.Off > uint64(len(r.Data)) || uint64(n) > uint64(len(r.Data))-(off-r.Off) || n == 0 {
		return nil, status.Errorf(status.Invalid, "the server sent %d bytes at %d, which were not requested", n, off)
	}
	r.got += uint64(n)
	return r.Data[off-r.Off:][:n], nil
}

// fail stores the server's error in the request. The first error is kept.
func (r *Req) fail(errno uint32, text string) {
	if r.Err != nil {
		return
	}
	kind := nbd.KindOf(errno)
	text = cmp.Or(text, kind.String())
	r.Err = status.Errorf(kind, "the NBD server answered %s of %d bytes at %d with error %d: %s", name(r.Type), r.Len, r.Off, errno, text)
}

func name(cmd uint16) string {
	names := [...]string{"read", "write", "disconnect", "flush", "trim", "cache", "write-zeroes", "block-status"}
	if int(cmd) < len(names) {
		return names[cmd]
	}
	return fmt.Sprintf("command %d", cmd)
}

// Close disconnects and waits for the connection to end. Requests in flight complete first, if the
// server answers them within 10 s.
func (c *Client) Close() error {
	c.mu.Lock()
	first := !c.left
	c.left = true
	c.mu.Unlock()
	if first {
		c.disconnect()
	}
	select {
	case <-c.done:
	case <-time.After(10 * time.Second):
	}
	err := c.hangUp()
	<-c.done
	return err
}

// Cut closes the connection immediately, with why as the reason. Requests in flight fail.
func (c *Client) Cut(why error) { c.fail(why) }

// Dial connects to the export at uri and performs the handshake. TLS is required if tlsConf is not
// nil or the scheme is nbds.
func Dial(ctx context.Context, uri string, tlsConf *tls.Config) (*Client, error) {
	return redial(ctx, uri, tlsConf, ids.Binding{})
}

func redial(ctx context.Context, uri string, tlsConf *tls.Config, was ids.Binding) (*Client, error) {
	u, err := ParseURI(uri)
	if err != nil {
		return nil, err
	}
	return dial(ctx, u, tlsConf, resuming(was, (*handshake).open))
}

// Handover opens an export with simple replies and returns the raw connection, with nothing read
// beyond the handshake. It is meant for the kernel's NBD client, which handles transmission itself
// and does not support TLS. was is the binding of the device's last connection, if it had one.
func Handover(ctx context.Context, uri string, was ids.Binding) (net.Conn, nbd.Export, error) {
	u, err := ParseURI(uri)
	if err != nil {
		return nil, nbd.Export{}, err
	}
	if u.TLS {
		return nil, nbd.Export{}, status.Errorf(status.Unsupported, "%s requires TLS, which the kernel's NBD client does not support: use a unix socket, or a loopback address", uri)
	}
	var nc net.Conn
	var x nbd.Export
	_, err = dial(ctx, u, nil, resuming(was, func(h *handshake) error {
		if err := h.plain(); err != nil {
			return err
		}
		nc, x, h.kept = h.nc, h.c.export, true
		return nil
	}))
	return nc, x, err
}

// List returns the names of the exports of the server at uri.
func List(ctx context.Context, uri string, tlsConf *tls.Config) ([]string, error) {
	u, err := ParseURI(uri)
	if err != nil {
		return nil, err
	}
	var names []string
	_, err = dial(ctx, u, tlsConf, func(h *handshake) error {
		names, err = h.list()
		return err
	})
	return names, err
}

// Info describes the export at uri without opening it.
func Info(ctx context.Context, uri string, tlsConf *tls.Config) (nbd.Export, error) {
	return InfoAgain(ctx, uri, tlsConf, ids.Binding{})
}

// InfoAgain is Info for a client whose last binding was was. A server of cairn refuses it if the name
// has come to mean other data.
func InfoAgain(ctx context.Context, uri string, tlsConf *tls.Config, was ids.Binding) (nbd.Export, error) {
	u, err := ParseURI(uri)
	if err != nil {
		return nbd.Export{}, err
	}
	var x nbd.Export
	_, err = dial(ctx, u, tlsConf, resuming(was, func(h *handshake) error {
		x, err = h.info()
		return err
	}))
	return x, err
}
