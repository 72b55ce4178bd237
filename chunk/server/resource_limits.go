package server

import (
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Limits on the resources that all connections together, and those of one host, can take.
const (
	hostPercent = 75             // maximum share of the connections for one host
	allBytes    = int64(2 << 30) // total outstanding cost; beyond it each connection gets one request per store at a time
)

func (s *Server) connsPerHost() int { return max(1, s.cfg.MaxConns*hostPercent/100) }

// share refuses a host that has used up its share of the connections, so that other hosts can still
// connect. Without authentication, connections cannot be attributed to hosts.
func (s *Server) share(c *conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for o := range s.conns {
		if c.peer.Name != "" && o.host == c.peer.Name {
			n++
		}
	}
	if n >= s.connsPerHost() {
		return status.Errorf(status.TooBig, "%s has %d connections open, which is the limit for one host", c.peer.Name, n)
	}
	c.host = c.peer.Name
	return nil
}

// fits reports whether another request may be admitted. One request for each store is always allowed, beside
// its merges, and its reply wakes the waiting reader. With channels, the client keeps their windows: a store may still
// hold the requests of one that it has closed. The caller holds c.mu.
func (c *conn) fits(l *lane, q *wire.Request, cost int) bool {
	alone := l.used == 0 || l.brief == 0 && q.Kind != wire.Merge
	return alone || (c.channels || l.used+cost <= c.s.cfg.WindowBytes) && c.s.used.Load()+int64(cost) <= c.s.cfg.AllBytes
}
