// Package server serves the stores of one chunk server over framed connections.
//
// Duty: accepting, the Hello, decoding, dispatch to stores, back-pressure, and
// replies written together. Layer: F3. It does not open stores, understand
// requests beyond their store, or dial.
//
// # Stages (the functions stand in this order, over the files)
//
//  1. Serve     accept                                              (server.go)
//  2. greet     the first frame is a Hello of our cluster           (serve.go)
//  3. serve     every buffered frame is decoded and grouped by store (serve.go)
//  4. submit    one batch for one store                             (serve.go)
//  5. Replies   from whoever answers, into the outbox               (serve.go)
package server

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Store is what the server needs of a store.
type Store interface {
	ID() ids.StoreID
	// Submit has copied every Request.Data, and does not use reqs itself any
	// more, when it returns; the requests it may keep. It answers each once, on
	// any goroutine.
	Submit(reqs []*wire.Request, sink wire.Sink)
}

// Defaults of Config.
const (
	defaultMaxConns  = 4096
	defaultHandshake = 5 * time.Second
)

// Config says what to serve.
type Config struct {
	Cluster   string        // a Hello must name it
	Keys      *keyring.Ring // nil: nobody is asked who he is
	Stores    []Store
	MaxConns  int           // connections at a time (default 4096); more are closed at once
	Handshake time.Duration // from accept to the Hello, TLS included (default 5 s)
	// WindowBytes bounds the cost (stream.Cost) of the requests one connection
	// has outstanding, and again its unwritten replies (default stream.Window).
	WindowBytes int
	Log         *slog.Logger // nil: silent

	allBytes int64 // tests have less than allBytes
}

// Server serves stores until it is closed.
type Server struct {
	cfg    Config
	stores atomic.Pointer[map[ids.StoreID]Store] // replaced as a whole, under mu
	log    *slog.Logger
	start  time.Time
	wg     sync.WaitGroup // one per connection
	used   atomic.Int64   // cost of all requests outstanding
	stop   chan struct{}  // closed by Close

	mu        sync.Mutex // guards the fields below
	listeners map[net.Listener]bool
	conns     map[*conn]bool
	closed    bool
}

// New returns a server that serves nothing yet.
func New(cfg Config) *Server {
	if cfg.MaxConns <= 0 {
		cfg.MaxConns = defaultMaxConns
	}
	if cfg.Handshake <= 0 {
		cfg.Handshake = defaultHandshake
	}
	if cfg.WindowBytes <= 0 {
		cfg.WindowBytes = stream.Window
	}
	cfg.allBytes = cmp.Or(cfg.allBytes, allBytes)
	s := &Server{cfg: cfg, log: cfg.Log, start: time.Now(), stop: make(chan struct{}), listeners: map[net.Listener]bool{}, conns: map[*conn]bool{}}
	s.log = cmp.Or(s.log, slog.New(slog.DiscardHandler))
	s.stores.Store(&map[ids.StoreID]Store{})
	for _, st := range cfg.Stores {
		s.Add(st)
	}
	return s
}

// Add serves one more store, on open connections too.
func (s *Server) Add(st Store) {
	s.mu.Lock()
	defer s.mu.Unlock()
	stores := maps.Clone(*s.stores.Load())
	stores[st.ID()] = st
	s.stores.Store(&stores)
}

// Serve accepts connections from l, which it closes, until Close (nil) or until
// l fails for good.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return errors.Join(status.Errorf(status.Shutdown, "the chunk server is closed"), l.Close())
	}
	s.listeners[l] = true
	s.mu.Unlock()
	defer s.forget(l)
	err := linux.Accept(l, s.stop, func(err error, again time.Duration) {
		s.log.Warn("cannot accept a connection; trying again", "err", err, "in", again)
	}, s.accept)
	if err != nil {
		return status.Errorf(status.Unavailable, "the chunk server cannot accept connections on %s: %w", l.Addr(), err)
	}
	return nil
}

// accept starts to serve nc, or closes it when there are too many.
func (s *Server) accept(nc net.Conn) {
	c, err := newConn(s, nc)
	if err == nil {
		err = s.add(c)
	}
	if err != nil {
		s.log.Warn("connection refused", "from", nc.RemoteAddr(), "why", errors.Join(err, nc.Close()))
		return
	}
	go func() {
		defer s.wg.Done()
		defer s.remove(c)
		c.run()
	}()
}

func (s *Server) add(c *conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return status.Errorf(status.Shutdown, "the chunk server is closed")
	}
	if len(s.conns) >= s.cfg.MaxConns {
		return status.Errorf(status.TooBig, "%d connections are open, as many as are allowed", len(s.conns))
	}
	s.conns[c] = true
	s.wg.Add(1)
	return nil
}

func (s *Server) remove(c *conn) {
	s.mu.Lock()
	delete(s.conns, c)
	s.mu.Unlock()
}

func (s *Server) forget(l net.Listener) {
	s.mu.Lock()
	delete(s.listeners, l)
	s.mu.Unlock()
}

// Conns returns how many connections are open.
func (s *Server) Conns() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Close stops listening, ends every connection and returns when their
// goroutines have ended. Stores may still answer: nobody hears it.
func (s *Server) Close() error {
	s.mu.Lock()
	if !s.closed {
		s.closed = true
		close(s.stop)
	}
	var errs []error
	for l := range s.listeners {
		if err := l.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			errs = append(errs, fmt.Errorf("close the listener on %s: %w", l.Addr(), err))
		}
	}
	clear(s.listeners)
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	for _, c := range conns {
		c.fail(errClosing)
	}
	s.wg.Wait()
	return errors.Join(errs...)
}

var errClosing = status.New(status.Shutdown, "the chunk server is closing")
