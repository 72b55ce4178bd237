package server

import (
	"runtime"
	"time"
)

// StandStill makes s believe that the process last ran d ago.
func (s *Server) StandStill(d time.Duration) { s.lastRan.Store(int64(s.now() - d)) }

// NoticePause runs the server's periodic pause check.
func (s *Server) NoticePause() { s.noticePause(s.now()) }

// All returns the number of connections, including half-open ones.
func (s *Server) All() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Held returns the budget that all connections use.
func (s *Server) Held() (requests, bytes int) {
	for _, c := range s.pick(func(c *conn) bool { return c.open }) {
		c.mu.Lock()
		requests += c.requests
		bytes += c.bytes
		c.mu.Unlock()
	}
	return requests, bytes
}

// Waiting returns the number of connections that wait for the budget.
func (s *Server) Waiting() (n int) {
	for _, c := range s.pick(func(c *conn) bool { return c.open }) {
		c.mu.Lock()
		if c.waiting {
			n++
		}
		c.mu.Unlock()
	}
	return n
}

// OutwaitUnread makes the connections that wait for the budget believe that Config.Unread has passed, and
// returns when they have dealt with that.
func (s *Server) OutwaitUnread() {
	for _, c := range s.pick(func(c *conn) bool { return c.open }) {
		c.mu.Lock()
		if c.waiting {
			c.readAt, c.stalled = min(c.readAt, s.now()-s.cfg.Unread), true
		}
		for c.waiting && c.stalled {
			c.mu.Unlock()
			c.changed.Broadcast()
			runtime.Gosched()
			c.mu.Lock()
		}
		c.mu.Unlock()
	}
}

// Leaving returns the number of connections that were told to end.
func (s *Server) Leaving() int {
	n := 0
	for _, c := range s.pick(func(*conn) bool { return true }) {
		c.mu.Lock()
		if c.leaving != staying {
			n++
		}
		c.mu.Unlock()
	}
	return n
}
