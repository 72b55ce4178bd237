// Package server serves volumes to NBD clients over unix and TCP sockets.
//
// Duty: connections and their limits, the handshake's I/O, the transmission
// engine (transmit.go), draining. Layer: F3. It keeps no data and decides
// nothing about it: a volume.Target does, usually chunk/gateway's.
package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Volume is what an export serves.
//
// Deprecated: it is volume.Target.
type Volume = volume.Target

// Exports finds volumes by name.
//
// Deprecated: it is volume.Exports.
type Exports = volume.Exports

// Config says what to serve and how much a client may take.
type Config struct {
	Exports volume.Exports
	TLS     *tls.Config // nil: no TLS. Else offered, and required on TCP beyond loopback
	Plain   bool        // allow TCP beyond loopback without TLS: a network trusted as a whole
	Default string      // the export that the empty name means; "": the empty name is looked up as it is
	// Allow says what a client may do with an export; nil: everything. It is
	// asked before Exports.Open, so that a client learns nothing of what is not
	// for it, not even whether it is there.
	Allow    func(who Identity, export string) Access
	Refused  func(from net.Addr, why error) // hears of those who do not get through the TLS handshake; must not wait; may be nil
	MaxConns int                            // connections at once (default 1024)
	Log      *slog.Logger                   // nil: silent

	MaxRequests int           // of one connection, read and not yet answered into the kernel (default 1024)
	MaxBytes    int           // of their data (default 64 MiB, least nbd.MaxPayload)
	MaxAllBytes int           // of the data of all connections (default 2 GiB); beyond it each has one request with data
	Handshake   time.Duration // whole handshake (default 10 s)
	// Unread is how long sent requests may lie unread before the connection is
	// closed and they are discarded (default 4 s, a third of the 12 s after which
	// a kernel attached by nbd/kernel sends a request again on another connection;
	// others wait longer): a write that a client has given up and replayed must
	// not land on newer data.
	Unread time.Duration
	Quiet  time.Duration // a client that has sent nothing for so long does not use its export now (default 6 s: a guest's file system commits every 5 s)
}

// Server serves NBD on any number of listeners.
type Server struct {
	cfg   Config
	log   *slog.Logger
	start time.Time

	lastRan atomic.Int64  // ns since start when the process was last seen running
	freezes atomic.Uint64 // times it was found to have stood still for longer than Unread
	stop    chan struct{}
	held    atomic.Int64 // bytes of all connections' requests
	failed  atomic.Uint64

	mu        sync.Mutex // guards what follows
	listeners map[net.Listener]struct{}
	conns     map[*conn]struct{}    // len ≤ cfg.MaxConns
	users     map[string][]*conn    // those of conns that are open, by export
	accepted  uint64                // connections so far: the order of their age
	past      map[string]*nbd.Stats // by export: of connections that have ended
	closed    bool
	wg        sync.WaitGroup // connections and the heartbeat
}

// ErrClosed is what Serve returns after Close.
var ErrClosed = status.New(status.Shutdown, "the NBD server is closed")

// New returns a server. It must be closed.
func New(cfg Config) *Server {
	setDefault(&cfg.MaxConns, 1024)
	setDefault(&cfg.MaxRequests, 1024)
	setDefault(&cfg.MaxBytes, 64<<20)
	setDefault(&cfg.MaxAllBytes, 2<<30)
	setDefault(&cfg.Handshake, 10*time.Second)
	setDefault(&cfg.Unread, 4*time.Second)
	setDefault(&cfg.Quiet, 6*time.Second)
	cfg.MaxBytes = max(cfg.MaxBytes, nbd.MaxPayload)
	if cfg.TLS != nil && cfg.TLS.MinVersion < tls.VersionTLS12 {
		cfg.TLS = cfg.TLS.Clone()
		cfg.TLS.MinVersion = tls.VersionTLS12
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	s := &Server{cfg: cfg, log: cfg.Log, start: time.Now(), stop: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{}, users: map[string][]*conn{}, past: map[string]*nbd.Stats{}}
	s.wg.Go(s.heart)
	return s
}

func setDefault[T int | time.Duration](v *T, d T) {
	if *v <= 0 {
		*v = d
	}
}

// Serve accepts connections until l fails or the server is closed, and closes
// l. It returns ErrClosed after Close.
func (s *Server) Serve(l net.Listener) error { return s.serve(l, nil) }

// ServeOnly is Serve for clients that may open these exports, whoever they are, and
// learn of no other.
func (s *Server) ServeOnly(l net.Listener, exports []string) error {
	return s.ServeWhere(l, func(export string) bool { return slices.Contains(exports, export) })
}

// ServeWhere is ServeOnly for exports that come and go.
func (s *Server) ServeWhere(l net.Listener, only func(export string) bool) error {
	return s.serve(l, only)
}

// ServeConn serves one connection that is secured already, and whose client may open these
// exports. It returns at once.
func (s *Server) ServeConn(nc net.Conn, only func(export string) bool) { s.accept(nc, false, only) }

func (s *Server) serve(l net.Listener, only func(export string) bool) error {
	if err := s.admit(l); err != nil {
		return errors.Join(err, l.Close())
	}
	defer s.forget(l)
	err := linux.Accept(l, s.stop, func(err error, again time.Duration) {
		s.log.Warn("nbd: cannot accept now", "err", err, "again_in", again)
	}, func(nc net.Conn) { s.accept(nc, beyondLoopback(l.Addr()), only) })
	if err != nil {
		return status.Errorf(status.Unavailable, "the NBD listener on %s failed: %w", l.Addr(), err)
	}
	return ErrClosed
}

// admit takes a listener in, unless it would serve a network in clear.
func (s *Server) admit(l net.Listener) error {
	if beyondLoopback(l.Addr()) && s.cfg.TLS == nil && !s.cfg.Plain {
		return status.Errorf(status.Permission, "NBD on %s would be readable by the network: give a TLS certificate, listen on loopback or a unix socket, or declare the network trusted", l.Addr())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return ErrClosed
	}
	s.listeners[l] = struct{}{}
	return nil
}

func (s *Server) forget(l net.Listener) {
	s.mu.Lock()
	delete(s.listeners, l)
	s.mu.Unlock()
	if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		s.log.Warn("nbd: close a listener", "err", err)
	}
}

func beyondLoopback(a net.Addr) bool {
	t, ok := a.(*net.TCPAddr)
	return ok && !t.IP.IsLoopback()
}

// unixSendBytes, which the kernel doubles, let a large read be sent while its client still takes
// the one before. TCP finds its own size.
const unixSendBytes = 512 << 10

// accept starts a connection. When the house is full the oldest one that has
// not finished its handshake makes room: half-open connections cannot lock
// clients out.
func (s *Server) accept(nc net.Conn, far bool, only func(export string) bool) {
	c := &conn{s: s, nc: nc, tcp: nc.RemoteAddr().Network() == "tcp", far: far, only: only, addr: nc.RemoteAddr().String(), freezes: s.freezes.Load()}
	if u, ok := nc.(*net.UnixConn); ok {
		_ = u.SetWriteBuffer(unixSendBytes) // only speed depends on it
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || (len(s.conns) >= s.cfg.MaxConns && !s.evict()) || c.tcp && s.remote() >= s.cfg.MaxConns-s.cfg.MaxConns/localShare {
		s.log.Warn("nbd: connection refused, too many are open", "peer", c.addr, "limit", s.cfg.MaxConns)
		s.closeConn(nc)
		return
	}
	s.accepted++
	c.age = s.accepted
	s.conns[c] = struct{}{}
	s.wg.Add(1)
	go c.run()
}

// localShare of the connections, one in so many, is for this machine's own VMs and
// programs, however many clients come over the network.
const localShare = 4

// remote counts the connections over TCP; s.mu is held.
func (s *Server) remote() (n int) {
	for c := range s.conns {
		if c.tcp {
			n++
		}
	}
	return n
}

// evict closes the oldest half-open connection; s.mu is held.
func (s *Server) evict() bool {
	var oldest *conn
	for c := range s.conns {
		if !c.open && (oldest == nil || c.age < oldest.age) {
			oldest = c
		}
	}
	if oldest == nil {
		return false
	}
	delete(s.conns, oldest)
	s.closeConn(underTLS(oldest.nc))
	return true
}

func (s *Server) closeConn(nc net.Conn) {
	if err := nc.Close(); err != nil && !errors.Is(err, net.ErrClosed) && !isPeerGone(err) {
		s.log.Warn("nbd: close a connection", "err", err)
	}
}

// opened moves a connection from handshake to transmission; false: the server
// is closing, or it was evicted meanwhile.
func (s *Server) opened(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.conns[c]; !ok || s.closed {
		return false
	}
	c.open, s.users[c.name] = true, append(s.users[c.name], c)
	return true
}

func (s *Server) ended(c *conn) {
	s.closeConn(c.nc)
	c.mu.Lock()
	s.held.Add(-int64(c.bytes)) // some were read and went no further
	c.over = true
	c.mu.Unlock()
	s.mu.Lock()
	delete(s.conns, c)
	if c.open {
		s.remember(c)
		if s.users[c.name] = slices.DeleteFunc(s.users[c.name], func(o *conn) bool { return o == c }); len(s.users[c.name]) == 0 {
			delete(s.users, c.name)
		}
	}
	s.mu.Unlock()
	s.wg.Done()
}

// Conns returns how many connections an export has in transmission.
func (s *Server) Conns(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.users[name])
}

// remember keeps the counts of a connection that has ended; s.mu is held.
func (s *Server) remember(c *conn) {
	p := s.past[c.name]
	if p == nil {
		p = &nbd.Stats{}
		s.past[c.name] = p
	}
	c.mu.Lock()
	p.Merge(c.stats)
	c.mu.Unlock()
}

// ExportStats is what an export does and has done.
type ExportStats struct {
	Connections   int
	InFlight      int           // requests read and not yet answered into the kernel
	InFlightBytes int           // of their data
	nbd.Stats                   // since the export was first opened here, or last dropped
	ErrorAgo      time.Duration // of the last of Errors
}

// Failed counts the requests that volumes have not answered with success. While it stays the
// same, so do the Errors of all exports.
func (s *Server) Failed() uint64 { return s.failed.Load() }

// Stats returns the statistics of an export; zero of one nobody has opened.
func (s *Server) Stats(name string) ExportStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	var x ExportStats
	if p := s.past[name]; p != nil {
		x.Merge(p)
	}
	for _, c := range s.users[name] {
		x.Connections++
		c.mu.Lock()
		x.InFlight += c.requests
		x.InFlightBytes += c.bytes
		x.Merge(c.stats)
		c.mu.Unlock()
	}
	x.ErrorAgo = s.now() - x.ErrorAt
	return x
}

// Drop ends the connections of an export that leaves this server. What is in
// flight finishes and is answered; requests read later are answered with
// ESHUTDOWN; then the connections close, at the latest after Config.Unread.
// Drop does not wait. New connections are up to Exports.Open.
func (s *Server) Drop(name string) {
	s.mu.Lock()
	delete(s.past, name)
	s.mu.Unlock()
	for _, c := range s.pick(func(c *conn) bool { return c.open && c.name == name }) {
		c.leave(leaveRefusing)
		time.AfterFunc(s.cfg.Unread, c.cut)
	}
}

// Close stops listening and drains: what is in flight finishes and is
// answered; what was not yet read stays unread, so that a client which
// reconnects sends it again, to the next server, without an error. It returns
// when all connections are gone; when ctx ends first, it cuts them and returns
// an error.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	if !s.closed {
		s.closed = true
		close(s.stop)
	}
	var errs []error
	for l := range s.listeners {
		if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	s.mu.Unlock()
	for _, c := range s.pick(func(*conn) bool { return true }) {
		c.leave(leaveSilently)
	}
	done := make(chan struct{})
	go func() { s.wg.Wait(); close(done) }()
	select {
	case <-done:
	case <-ctx.Done():
		left := s.pick(func(*conn) bool { return true })
		for _, c := range left {
			c.cut()
		}
		errs = append(errs, status.Errorf(status.Timeout, "%d NBD connections still had requests in flight and were cut: %w", len(left), ctx.Err()))
	}
	return errors.Join(errs...)
}

func (s *Server) pick(want func(*conn) bool) []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*conn
	for c := range s.conns {
		if want(c) {
			out = append(out, c)
		}
	}
	return out
}

// heart notices when the whole process stood still (SIGSTOP, a suspended
// machine): what lies in the sockets then is as old as that.
func (s *Server) heart() {
	for {
		select {
		case <-s.stop:
			return
		case <-time.After(linux.UntilNext(max(s.cfg.Unread/10, time.Millisecond))):
			s.noticePause(s.now())
		}
	}
}

func (s *Server) now() time.Duration { return time.Since(s.start) }

func (s *Server) noticePause(now time.Duration) {
	if now-time.Duration(s.lastRan.Load()) > s.cfg.Unread {
		s.freezes.Add(1)
		s.log.Warn("nbd: the process stood still; clients must reconnect", "for", now-time.Duration(s.lastRan.Load()))
	}
	s.lastRan.Store(int64(now))
}

// frozeSince says whether the process stood still since freezes was read.
func (s *Server) frozeSince(freezes uint64, now time.Duration) bool {
	return s.freezes.Load() != freezes || now-time.Duration(s.lastRan.Load()) > s.cfg.Unread
}

func isPeerGone(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
