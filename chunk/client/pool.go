// This file lets the links of a volume share one connection to each host.

package client

import (
	"context"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// Pool holds the connections of one volume. Each is open for as long as a link uses it. The zero value
// is ready to use.
type Pool struct {
	mu     sync.Mutex // guards the field below, and sharedConn.users
	newest map[serverKey]*sharedConn
}

type serverKey struct{ addr, host string }

// sharedConn is one attempt to connect, and the connection that results from it.
type sharedConn struct {
	pool   *Pool
	key    serverKey
	grants []*pb.Grant
	users  int
	cancel context.CancelFunc
	done   chan struct{}

	ready chan struct{} // closed once one of the fields below is set
	conn  *conn
	err   error
}

// join returns a connection for a link, which must call leave. A nil pool starts one that is not shared.
func (p *Pool) join(cfg Config) *sharedConn {
	flags := wire.FlagChannels
	if p == nil {
		p, flags = &Pool{}, 0
	}
	var grants []*pb.Grant
	if cfg.Grants != nil {
		grants = cfg.Grants()
	}
	key := serverKey{cfg.Addr, cfg.Host}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.newest[key]; s != nil && s.open() && s.covers(grants) {
		s.users++
		return s
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &sharedConn{pool: p, key: key, grants: grants, users: 1, cancel: cancel, done: make(chan struct{}), ready: make(chan struct{})}
	if p.newest == nil {
		p.newest = map[serverKey]*sharedConn{}
	}
	p.newest[key] = s
	go s.run(ctx, cfg, flags)
	return s
}

// open reports whether the connection may take another link.
func (s *sharedConn) open() bool {
	select {
	case <-s.ready:
		return s.err == nil && s.conn.divided && !s.conn.failed()
	default:
		return true
	}
}

// covers reports whether the handshake has presented all these rights. The server would close the
// connection, for all its links, at the first request that needs another.
func (s *sharedConn) covers(grants []*pb.Grant) bool {
	return !slices.ContainsFunc(grants, func(g *pb.Grant) bool {
		return !slices.ContainsFunc(s.grants, func(had *pb.Grant) bool {
			return had.VolumeId == g.VolumeId && had.Epoch == g.Epoch && had.Layer >= g.Layer
		})
	})
}

// run connects, and serves the connection until it ends.
func (s *sharedConn) run(ctx context.Context, cfg Config, flags uint16) {
	defer close(s.done)
	if s.conn, s.err = connect(ctx, cfg, s.grants, flags); s.err != nil {
		close(s.ready)
		return
	}
	c := s.conn
	defer context.AfterFunc(ctx, func() { c.fail(errClosed) })()
	var unwatch func()
	var why error
	loop.Serve(c.nc, cfg.Volume, func() {
		close(s.ready) // nothing may be sent while the socket moves to the loop
		unwatch = cfg.Watch.add(c)
		why = c.serve()
	})
	c.fail(why)
	unwatch()
	_ = c.end() // the channels report it
}

// leave closes the connection, and waits for that, if no other link uses it.
func (s *sharedConn) leave() {
	p := s.pool
	p.mu.Lock()
	s.users--
	last := s.users == 0
	if last && p.newest[s.key] == s {
		delete(p.newest, s.key)
	}
	p.mu.Unlock()
	if last {
		s.cancel()
		<-s.done
	}
}
