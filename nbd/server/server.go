// Package server serves volumes to NBD clients over unix and TCP sockets.
//
// A [Server] manages connections and their limits, performs the handshake, runs the transmission
// phase (transmit.go) and drains connections on shutdown. It stores no data: each request goes to a
// volume.Target, usually one from chunk/gateway.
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
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// Config specifies the exports to serve and the limits on clients.
type Config struct {
	Exports volume.Exports
	TLS     *tls.Config // if set, TLS is offered, and required on TCP beyond loopback
	Default string      // export for the empty name; if "", the empty name is looked up
	// Allow returns a client's access to an export. If it is nil, all clients have full access. It
	// is called before Exports.Open, so that a client cannot learn whether a forbidden export
	// exists.
	Allow    func(who Identity, export string) Access
	Refused  func(from net.Addr, why error) // optional; called after a failed TLS handshake; must not block
	MaxConns int                            // concurrent connections (default 1024)
	Log      *slog.Logger                   // nil disables logging

	// Bindings, if set, keeps clients from reconnecting to other data under the same name. It needs
	// volume.BoundExports, and leaves out the clients of ServeConn.
	Bindings *Bindings

	// Opened, if set, is called before a client learns that it may use an export, or
	// why not. nc is its connection, and names are those in its certificate. Only that client waits.
	Opened func(nc net.Conn, names []string, export string, readOnly bool, err error)
	// Listed, if set, is likewise called before a client gets the list of exports.
	Listed func(nc net.Conn, names []string)

	MaxRequests int           // requests in flight per connection (default 1024)
	MaxBytes    int           // their data (default 64 MiB, at least nbd.MaxPayload)
	MaxAllBytes int           // data of all connections (default 2 GiB); beyond it, 256 KiB each
	Handshake   time.Duration // timeout for the whole handshake (default 10 s)
	// Unread is how long requests may stay unread in a socket before the client may have sent them
	// again. They are then discarded with the connection, unless they only wait for the budget
	// and nothing suggests that (late_requests.go). The default is 4 s, a third of the 12 s after which a device of nbd/kernel
	// resends a request on another connection. Other clients wait longer.
	Unread time.Duration
	Linger time.Duration // how long Using waits for an idle client to disconnect (default 3 s)
}

// Server serves NBD on any number of listeners.
type Server struct {
	cfg   Config
	log   *slog.Logger
	start time.Time

	lastRan atomic.Int64  // ns since start when the process was last seen running
	freezes atomic.Uint64 // number of times the process was paused for longer than Unread
	stop    chan struct{}
	held    atomic.Int64 // bytes of all connections' requests
	failed  atomic.Uint64

	mu        sync.Mutex // guards the fields below
	listeners map[net.Listener]struct{}
	conns     map[*conn]struct{}    // len ≤ cfg.MaxConns
	users     map[string][]*conn    // connections in transmission, by export
	accepted  uint64                // connections accepted so far; gives each its age
	past      map[string]*nbd.Stats // counters of ended connections, by export
	closed    bool
	wg        sync.WaitGroup // connections and the heartbeat
}

// ErrClosed is returned by Serve after Close.
var ErrClosed = status.New(status.Shutdown, "the NBD server is closed")

// New returns a server. The caller must close it.
func New(cfg Config) *Server {
	setDefault(&cfg.MaxConns, 1024)
	setDefault(&cfg.MaxRequests, 1024)
	setDefault(&cfg.MaxBytes, 64<<20)
	setDefault(&cfg.MaxAllBytes, 2<<30)
	setDefault(&cfg.Handshake, 10*time.Second)
	setDefault(&cfg.Unread, 4*time.Second)
	setDefault(&cfg.Linger, 3*time.Second)
	cfg.MaxBytes = max(cfg.MaxBytes, nbd.MaxPayload)
	if cfg.TLS != nil && cfg.TLS.MinVersion < tls.VersionTLS12 {
		cfg.TLS = cfg.TLS.Clone()
		cfg.TLS.MinVersion = tls.VersionTLS12
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	s := &Server{cfg: cfg, log: cfg.Log, start: time.Now(), stop: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{}, users: map[string][]*conn{}, past: map[string]*nbd.Stats{}}
	s.wg.Go(s.watchForPauses)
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

// ServeWhere is like Serve, but any client of l may open the exports that only accepts, and cannot see others.
func (s *Server) ServeWhere(l net.Listener, only func(export string) bool) error {
	return s.serve(l, fullWhere(only))
}

// ServeConn serves an already secured connection, whose client may open the exports that only
// accepts. It does not block.
func (s *Server) ServeConn(nc net.Conn, only func(export string) bool) {
	s.ServeConnWith(nc, fullWhere(only))
}

// ServeConnWith is like ServeConn, but can also restrict the client to reading.
func (s *Server) ServeConnWith(nc net.Conn, access func(export string) Access) {
	s.accept(nc, false, access, nil)
}

// fullWhere grants full access to the exports that only accepts. It returns nil for nil.
func fullWhere(only func(export string) bool) func(string) Access {
	if only == nil {
		return nil
	}
	return func(export string) Access {
		if only(export) {
			return AccessFull
		}
		return AccessNone
	}
}

func (s *Server) serve(l net.Listener, only func(export string) Access) error {
	if err := s.admit(l); err != nil {
		return errors.Join(err, l.Close())
	}
	defer s.forget(l)
	err := linux.Accept(l, s.stop, func(err error, again time.Duration) {
		s.log.Warn("nbd: cannot accept now", "err", err, "again_in", again)
	}, func(nc net.Conn) { s.accept(nc, beyondLoopback(l.Addr()), only, s.cfg.Bindings) })
	if err != nil {
		return status.Errorf(status.Unavailable, "the NBD listener on %s failed: %w", l.Addr(), err)
	}
	return ErrClosed
}

// admit registers a listener, unless it would serve a network in clear text.
func (s *Server) admit(l net.Listener) error {
	if beyondLoopback(l.Addr()) && s.cfg.TLS == nil {
		return status.Errorf(status.Permission, "NBD on %s would be readable on the network: provide a TLS certificate, or listen on loopback or a "+
			"unix socket", l.Addr())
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

// unixSendBytes is the send buffer of a unix socket, which the kernel doubles. It lets a large read
// be sent while the client is still receiving the previous one. TCP sizes its buffers
// automatically.
const unixSendBytes = 512 << 10

// accept starts serving a connection. At the connection limit it evicts the oldest one that is
// still in its handshake, so that half-open connections cannot lock clients out.
func (s *Server) accept(nc net.Conn, far bool, only func(export string) Access, bindings *Bindings) {
	if u, ok := nc.(*net.UnixConn); ok {
		_ = u.SetWriteBuffer(unixSendBytes) // affects only performance
	}
	nc = loop.Wrap(nc)
	c := &conn{s: s, nc: nc, tcp: nc.RemoteAddr().Network() == "tcp", far: far, only: only, bindings: bindings, addr: nc.RemoteAddr().String(), freezes: s.freezes.Load()}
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

// localShare reserves 1/localShare of the connections for local VMs and programs, however many
// clients connect over the network.
const localShare = 4

// remote counts the TCP connections. The caller must hold s.mu.
func (s *Server) remote() (n int) {
	for c := range s.conns {
		if c.tcp {
			n++
		}
	}
	return n
}

// evict closes the oldest half-open connection. The caller must hold s.mu.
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

// opened moves a connection from handshake to transmission. It returns false if the server is
// closing or the connection was evicted.
func (s *Server) opened(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.conns[c]; !ok || s.closed {
		return false
	}
	c.join(s.users[c.name])
	c.open, s.users[c.name] = true, append(s.users[c.name], c)
	return true
}

func (s *Server) ended(c *conn) {
	s.closeConn(c.nc)
	c.mu.Lock()
	left := c.bytes // requests that were read but never completed
	c.over = true
	c.mu.Unlock()
	s.held.Add(-int64(left))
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

// Conns returns the number of an export's connections in transmission.
func (s *Server) Conns(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.users[name])
}

// remember saves the counters of an ended connection. The caller must hold s.mu.
func (s *Server) remember(c *conn) {
	if c.dropped {
		return
	}
	p := s.past[c.name]
	if p == nil {
		p = &nbd.Stats{}
		s.past[c.name] = p
	}
	c.mu.Lock()
	p.Merge(c.stats)
	c.mu.Unlock()
}

// ExportStats holds an export's current activity and cumulative counters.
type ExportStats struct {
	Connections   int
	InFlight      int           // requests read whose reply has not been sent
	InFlightBytes int           // their data
	nbd.Stats                   // since the export was first opened, or last dropped
	ErrorAgo      time.Duration // time since the last of Errors
}

// Failed returns the number of requests that volumes have failed. While it is unchanged, so are the
// Errors of all exports.
func (s *Server) Failed() uint64 { return s.failed.Load() }

// Stats returns the statistics of an export, which are zero if it was never opened.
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

// Drop ends the connections of an export that is no longer served here. Requests in flight complete
// normally, and those read later fail with ESHUTDOWN. The connections then close, after
// Config.Unread at the latest. Drop does not wait. Exports.Open decides about new connections.
func (s *Server) Drop(name string) {
	s.mu.Lock()
	delete(s.past, name)
	for _, c := range s.users[name] {
		c.dropped = true
	}
	s.mu.Unlock()
	for _, c := range s.pick(func(c *conn) bool { return c.open && c.name == name }) {
		c.leave(leaveRefusing)
		time.AfterFunc(s.cfg.Unread, c.cut)
	}
}

// Close stops listening and drains the connections. Requests in flight complete normally. Unread
// requests stay unread, so that a reconnecting client resends them to the next server without
// seeing an error. Close returns when all connections have ended. If ctx is done first, it closes
// them and returns an error.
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

// watchForPauses detects when the whole process was paused (SIGSTOP, a suspended machine). Requests
// in the sockets may then be as old as the pause.
func (s *Server) watchForPauses() {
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
		s.log.Warn("nbd: the process was paused; clients must reconnect", "for", now-time.Duration(s.lastRan.Load()))
	}
	s.lastRan.Store(int64(now))
}

// frozeSince reports whether the process has been paused since freezes was read.
func (s *Server) frozeSince(freezes uint64, now time.Duration) bool {
	return s.freezes.Load() != freezes || now-time.Duration(s.lastRan.Load()) > s.cfg.Unread
}

func isPeerGone(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// Budget returns the bytes that requests hold and their limit, Config.MaxAllBytes, so that another
// server of this process can share them.
func (s *Server) Budget() (held *atomic.Int64, limit int64) { return &s.held, int64(s.cfg.MaxAllBytes) }
