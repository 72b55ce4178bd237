// This file implements a connection's life cycle and the I/O of its handshake.

package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/internal/socket"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// conn is one client's connection. Fields with no other stated owner belong to the reader.
type conn struct {
	abandoned atomic.Bool
	finished  atomic.Bool // no more requests are read

	statusSpan atomic.Uint64 // bytes to describe for the next BLOCK_STATUS with REQ_ONE; 0: statusBytes

	s    *Server
	nc   net.Conn // the TLS connection, after STARTTLS
	addr string
	age  uint64
	open bool // transmission has begun; guarded by s.mu, and name is set before it

	dropped bool // its export is gone, and keeps no counters; guarded by s.mu

	far       bool                       // its listener is reachable beyond loopback
	tcp       bool                       // connected over TCP
	only      func(export string) Access // what its listener allows; if nil, Config.Allow decides
	who       Identity
	bindings  *Bindings                  // nil if the server keeps none for this connection
	boundAs   peer                       // who it is to the bindings
	unbind    func(byClient, wrote bool) // ends its entry there; set in transmission
	name      string
	vol       volume.Target
	access    Access // the client's access to vol; writes also need a writable volume
	validator nbd.Validator
	out       *socket.Outbox
	freezes   uint64        // s.freezes at accept, before the client could send a request
	readAt    time.Duration // when the last read returned
	waitedAt  time.Duration // when the last wait for the budget ended
	late      bool          // its socket was left unread for too long, and has not been empty since

	siblings     *siblings // set with open
	siblingsSeen int64     // siblings.opened when it stopped reading

	buf      []byte // receive buffer; buf[r:w] is not yet decoded
	r, w     int
	batch    []*request   // decoded, to be submitted
	ops      []*volume.Op // scratch: the batch's operations
	answered []*request   // decoded and answered without the volume

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond  // L is mu; signaled on each release or completion
	inFlight map[*volume.Op]*request
	requests int           // read, and reply not yet sent; ≤ MaxRequests
	bytes    int           // their data: ≤ MaxBytes
	stats    *nbd.Stats    // nil during the handshake
	active   time.Duration // server time of the last submit or completion; 0 if none
	leaving  leave
	over     bool // bytes has been subtracted from the server's total
	waiting  bool // the reader is waiting for budget
	stalled  bool // and has waited longer than Config.Unread
}

// leave is how the server ends a connection.
type leave uint8

const (
	staying       leave = iota
	leaveRefusing       // keep reading while requests are in flight, and reply ESHUTDOWN
	leaveSilently       // stop reading
)

// Reasons for a normal end of a connection.
var (
	errBye     = errors.New("the client disconnected")
	errLeaving = errors.New("the server is closing the connection")
)

// run serves a connection from the handshake to its end.
func (c *conn) run() {
	defer c.s.ended(c)
	err := c.handshake()
	if err == nil {
		c.s.log.Debug("nbd: client connected", "peer", c.addr, "export", c.name)
		err = c.serve()
	}
	if c.unbind != nil {
		c.unbind(c.closedByClient(err), c.wrote())
	}
	switch {
	case err == nil || errors.Is(err, errBye) || errors.Is(err, errLeaving) || isPeerGone(err):
		c.s.log.Debug("nbd: client gone", "peer", c.addr, "export", c.name, "why", err)
	default:
		c.s.log.Warn("nbd: connection closed", "peer", c.addr, "export", c.name, "why", err)
	}
}

// closedByClient reports whether a connection that has ended with err was given up by a client that was
// being served. Any other client may reconnect.
func (c *conn) closedByClient(err error) bool {
	return (errors.Is(err, errBye) || errors.Is(err, io.EOF)) && !c.left() && !c.s.frozeSince(c.freezes, c.s.now())
}

// wrote reports whether the client has sent a write or a flush.
func (c *conn) wrote() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.stats != nil && c.stats.Ops[nbd.ClassWrite].Done+c.stats.Ops[nbd.ClassFlush].Done > 0
}

// handshake negotiates until an export is chosen. It never reads beyond the current option, so data
// that a client sends too early cannot be misinterpreted: before a TLS handshake it breaks the
// handshake, and otherwise it stays in the socket until its turn.
func (c *conn) handshake() error {
	// The deadline stays in effect on the underlying connection after STARTTLS.
	if err := c.nc.SetDeadline(time.Now().Add(c.s.cfg.Handshake)); err != nil {
		return err
	}
	if c.left() {
		return errLeaving
	}
	c.who = identify(c.nc)
	n := &nbd.Negotiation{TLS: c.tlsRule(), List: c.list}
	n.Lookup = func(name string) (nbd.Export, error) { return c.reportedLookup(n, name) }
	if _, err := c.nc.Write(nbd.AppendGreeting(nil, nbd.FlagFixedNewstyle|nbd.FlagNoZeroes)); err != nil {
		return err
	}
	var head [nbd.OptionHeaderSize]byte
	if _, err := io.ReadFull(c.nc, head[:nbd.ClientFlagsSize]); err != nil {
		return err
	}
	if err := n.ClientFlags(head[:]); err != nil {
		return err
	}
	for {
		next, err := c.option(n, head[:])
		if err != nil {
			return err
		}
		switch next {
		case nbd.NextClose:
			return errBye
		case nbd.NextTLS:
			if err := c.startTLS(); err != nil {
				return err
			}
			n = n.Secured()
		case nbd.NextTransmit:
			return c.begin(n)
		}
	}
}

// option reads one option and replies to it.
func (c *conn) option(n *nbd.Negotiation, head []byte) (nbd.Next, error) {
	if _, err := io.ReadFull(c.nc, head); err != nil {
		return 0, err
	}
	id, length, err := nbd.ParseOptionHeader(head)
	if err != nil {
		if status.Of(err) == status.TooBig {
			if _, werr := c.nc.Write(nbd.AppendReply(nil, id, nbd.RepErrTooBig, nil)); werr != nil {
				return 0, werr
			}
		}
		return 0, err
	}
	data := make([]byte, length)
	if _, err := io.ReadFull(c.nc, data); err != nil {
		return 0, err
	}
	reply, next := n.Option(id, data, nil)
	if next == nbd.NextTransmit {
		// Register the connection before replying, so that a client that gets the reply is served.
		c.name = n.Chosen.Name
		c.report(c.name, c.readOnly(), nil)
		if !c.s.opened(c) {
			return 0, errLeaving
		}
		if c.bindings != nil && !n.KeepsBinding && n.Chosen.Binding.Known() {
			if c.unbind, err = c.bindings.open(clientExport{c.boundAs, c.name}, n.Chosen.Binding, !c.readOnly(), c.tcp); err != nil {
				return 0, err
			}
		}
	}
	if len(reply) > 0 {
		if _, err := c.nc.Write(reply); err != nil {
			return 0, err
		}
	}
	return next, nil
}

func (c *conn) tlsRule() nbd.TLSRule {
	switch {
	case c.s.cfg.TLS == nil:
		return nbd.TLSNone
	case c.far:
		return nbd.TLSRequired
	}
	return nbd.TLSOffered
}

func (c *conn) startTLS() error {
	tc := tls.Server(c.nc, c.s.cfg.TLS)
	ctx, cancel := context.WithTimeout(context.Background(), c.s.cfg.Handshake)
	defer cancel()
	if err := tc.HandshakeContext(ctx); err != nil {
		err = status.Errorf(status.Permission, "TLS with %s failed: %w", c.addr, err)
		if f := c.s.cfg.Refused; f != nil && !errors.Is(err, io.EOF) && ctx.Err() == nil { // otherwise the connection just ended
			f(c.nc.RemoteAddr(), err)
		}
		return err
	}
	c.s.mu.Lock() // Close and evict read nc
	c.nc = tc
	c.s.mu.Unlock()
	c.who = identify(tc)
	return nil
}

// allowed returns this client's access to an export.
func (c *conn) allowed(name string) Access {
	switch {
	case c.only != nil:
		return c.only(name)
	case c.s.cfg.Allow == nil:
		return AccessFull
	}
	return c.s.cfg.Allow(c.who, name)
}

// list names the exports this client may open.
func (c *conn) list() []string {
	if f := c.s.cfg.Listed; f != nil {
		f(c.accepted(), c.who.Names)
	}
	return slices.DeleteFunc(slices.Clone(c.s.cfg.Exports.List()), func(name string) bool { return c.allowed(name) == AccessNone })
}

// accepted returns the connection without its TLS layer.
func (c *conn) accepted() net.Conn {
	if tc, ok := c.nc.(*tls.Conn); ok {
		return tc.NetConn()
	}
	return c.nc
}

// report calls Config.Opened.
func (c *conn) report(export string, readOnly bool, err error) {
	if f := c.s.cfg.Opened; f != nil {
		f(c.accepted(), c.who.Names, export, readOnly, err)
	}
}

// reportedLookup is lookup, and reports a refusal.
func (c *conn) reportedLookup(n *nbd.Negotiation, name string) (nbd.Export, error) {
	e, err := c.lookup(n, name)
	if err != nil {
		c.report(name, false, err)
	}
	return e, err
}

// lookup opens an export during negotiation. The last one opened is served.
func (c *conn) lookup(n *nbd.Negotiation, name string) (nbd.Export, error) {
	name = cmp.Or(name, c.s.cfg.Default)
	access := c.allowed(name)
	if access == AccessNone {
		return nbd.Export{}, status.Errorf(status.Permission, "this client may not open export %q: %s", name, c.refusal())
	}
	v, binding, err := c.openBound(n, name)
	if err != nil {
		return nbd.Export{}, err
	}
	c.vol, c.access = v, access
	flags := nbd.HasFlags | nbd.SendFlush | nbd.SendFUA | nbd.CanMultiConn | nbd.SendCache
	if c.readOnly() {
		flags |= nbd.ReadOnly
	} else {
		flags |= nbd.SendTrim | nbd.SendWriteZeroes | nbd.SendFastZero
	}
	return nbd.Export{Name: name, Size: v.Size(), Flags: flags, Binding: binding}, nil
}

// openBound opens an export with the client's last binding.
func (c *conn) openBound(n *nbd.Negotiation, name string) (volume.Target, ids.Binding, error) {
	if c.bindings == nil || n.KeepsBinding || n.ForContexts {
		return volume.OpenBound(c.s.cfg.Exports, name, n.Resumed)
	}
	var was ids.Binding
	var err error
	if c.boundAs, err = c.peer(); err == nil {
		was, err = c.bindings.of(clientExport{c.boundAs, name}, c.tcp)
	}
	if err != nil {
		return nil, was, err
	}
	v, now, err := volume.OpenBound(c.s.cfg.Exports, name, was)
	if errors.Is(err, ids.ErrOtherData) {
		err = fmt.Errorf("%w%s", err, c.bindings.Hint)
	}
	return v, now, err
}

func (c *conn) refusal() string {
	if c.only != nil {
		return "the export is not served on this socket"
	}
	return "the name in its certificate is not among those that the host allows"
}

func (c *conn) readOnly() bool { return c.access != AccessFull || c.vol.ReadOnly() }

// begin readies the connection for transmission.
func (c *conn) begin(n *nbd.Negotiation) error {
	if err := c.nc.SetDeadline(time.Time{}); err != nil {
		return err
	}
	c.validator = nbd.Validator{Size: n.Chosen.Size, ReadOnly: c.readOnly(), Structured: n.Structured, AllocID: n.AllocID}
	out, err := socket.NewOutbox(c.nc, func(error) { c.cut() })
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.out, c.changed.L, c.stats = out, &c.mu, &nbd.Stats{}
	c.inFlight = map[*volume.Op]*request{}
	c.buf = make([]byte, bufferBytes)
	c.readAt = c.s.now()
	if c.leaving != staying {
		return errLeaving
	}
	return nil
}

// serve reads requests until the connection ends, then waits for those in flight and sends their
// replies.
func (c *conn) serve() error {
	err := c.transmit()
	c.abandoned.Store(!errors.Is(err, errBye))
	c.finished.Store(true)
	c.setLate(false)
	c.mu.Lock()
	for len(c.inFlight) > 0 {
		c.changed.Wait()
	}
	c.mu.Unlock()
	if isPeerGone(err) {
		return err
	}
	if ferr := c.out.Finish(c.s.cfg.Unread); ferr != nil && !isPeerGone(ferr) {
		return errors.Join(err, ferr)
	}
	return err
}

// Abandoned tells a target that the client no longer waits for its requests.
func (c *conn) Abandoned() bool { return c.abandoned.Load() }

// leave tells the reader to stop, waking it if it is blocked in a read.
func (c *conn) leave(how leave) {
	c.mu.Lock()
	c.leaving = max(c.leaving, how)
	c.mu.Unlock()
	c.kick()
}

// kick wakes the reader from a read.
func (c *conn) kick() {
	c.s.mu.Lock()
	nc := c.nc
	c.s.mu.Unlock()
	if err := nc.SetReadDeadline(time.Unix(1, 0)); err != nil && !isPeerGone(err) {
		c.s.log.Warn("nbd: wake a reader", "peer", c.addr, "err", err)
	}
}

// cut closes the connection immediately. Requests in flight still complete in the volume and are
// released.
func (c *conn) cut() {
	c.s.mu.Lock()
	nc := c.nc
	c.s.mu.Unlock()
	c.s.closeConn(underTLS(nc))
}

// underTLS returns the socket under a TLS connection. Closing the TLS connection itself first sends
// an alert, which can take seconds.
func underTLS(nc net.Conn) net.Conn {
	if tc, ok := nc.(interface{ NetConn() net.Conn }); ok {
		return tc.NetConn()
	}
	return nc
}

func isDeadline(err error) bool { return errors.Is(err, os.ErrDeadlineExceeded) }
