package server

import (
	"math"
	"time"
)

// Quiet is for how long no client has sent a request for an export or waited for an answer;
// the longest time there is, if no client has it open.
func (s *Server) Quiet(export string) time.Duration {
	quiet := time.Duration(math.MaxInt64)
	for _, c := range s.pick(func(c *conn) bool { return c.open && c.name == export }) {
		c.mu.Lock()
		if len(c.inFlight) > 0 {
			quiet = 0
		} else if c.active > 0 {
			quiet = min(quiet, s.now()-c.active)
		}
		c.mu.Unlock()
	}
	return quiet
}
