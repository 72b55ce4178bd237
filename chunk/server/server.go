// Package server implements the chunk server, which serves a host's stores to other hosts over the
// proto/wire protocol.
//
// A Server accepts connections, authenticates them and checks their Hello. It then decodes
// requests and submits them to their stores in batches (conn.go), applies back-pressure, and writes the
// replies in batches (flow_control.go). It does not open stores, dial, or interpret requests beyond
// routing and authorization.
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
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Store is the interface that the server needs from a store.
type Store interface {
	ID() ids.StoreID
	// Submit starts requests. When it returns, it has copied every Request.Data and no longer uses
	// the slice reqs. It may keep the requests, except reads and writes. It replies to each exactly once,
	// on any goroutine.
	Submit(reqs []*wire.Request, sink wire.Sink)
}

// Disk is implemented by a Store that can tell a hung disk from a long queue.
type Disk interface {
	// OldestOperation returns how long the disk has been working on its oldest operation.
	OldestOperation() time.Duration
}

// Defaults of Config.
const (
	defaultMaxConns  = 4096
	defaultHandshake = 5 * time.Second
)

// Config configures a Server.
type Config struct {
	Cluster   string        // a Hello must name it
	Keys      *keyring.Ring // nil: no authentication
	Stores    []Store
	MaxConns  int           // maximum concurrent connections (default 4096); further ones are closed at once
	Handshake time.Duration // timeout from accept to the Hello, including TLS (default 5 s)
	// WindowBytes limits the total cost (stream.Cost) of a connection's outstanding requests to one store
	// and, separately, its unwritten replies (default stream.Window).
	WindowBytes int
	Log         *slog.Logger // nil: silent

	AllBytes int64 // cost of the requests of all connections (default 2 GiB)
}

// Server serves stores until it is closed.
type Server struct {
	cfg    Config
	stores atomic.Pointer[map[ids.StoreID]Store] // replaced as a whole, under mu
	log    *slog.Logger
	start  time.Time
	wg     sync.WaitGroup // one per connection
	used   atomic.Int64   // cost of all outstanding requests
	stop   chan struct{}  // closed by Close

	mu        sync.Mutex // guards the fields below
	listeners map[net.Listener]bool
	conns     map[*conn]bool
	closed    bool
}

// New returns a server that is not listening yet.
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
	cfg.AllBytes = cmp.Or(cfg.AllBytes, allBytes)
	s := &Server{cfg: cfg, log: cfg.Log, start: time.Now(), stop: make(chan struct{}), listeners: map[net.Listener]bool{}, conns: map[*conn]bool{}}
	s.log = cmp.Or(s.log, slog.New(slog.DiscardHandler))
	s.stores.Store(&map[ids.StoreID]Store{})
	for _, st := range cfg.Stores {
		s.Add(st)
	}
	return s
}

// Add adds a store, which also becomes available on open connections.
func (s *Server) Add(st Store) {
	s.mu.Lock()
	defer s.mu.Unlock()
	stores := maps.Clone(*s.stores.Load())
	stores[st.ID()] = st
	s.stores.Store(&stores)
}

// Remove stops serving a store. Requests that are under way may still reach it.
func (s *Server) Remove(id ids.StoreID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	stores := maps.Clone(*s.stores.Load())
	delete(stores, id)
	s.stores.Store(&stores)
}

// Serve accepts connections from l, and closes l when it returns. It returns nil after Close, or an
// error if l fails permanently.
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
		s.log.Warn("cannot accept a connection; retrying", "err", err, "in", again)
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
		return status.Errorf(status.TooBig, "the limit of %d open connections is reached", len(s.conns))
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

// NearConnLimit returns an error if the connections of all hosts, or those of one, have reached four fifths
// of their limit.
func (s *Server) NearConnLimit() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.conns); n*5 >= s.cfg.MaxConns*4 {
		return status.Errorf(status.TooBig, "%d of at most %d are open", n, s.cfg.MaxConns)
	}
	byHost := map[string]int{}
	for c := range s.conns {
		byHost[c.host]++
	}
	for host, n := range byHost {
		if host != "" && n*5 >= s.connsPerHost()*4 {
			return status.Errorf(status.TooBig, "%s has %d of at most %d open", host, n, s.connsPerHost())
		}
	}
	return nil
}

// Close stops listening, closes every connection and waits for their goroutines. Later replies from
// stores are dropped.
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
