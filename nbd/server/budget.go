// This file limits the memory of requests. A connection without budget is not read, which makes its client wait.

package server

import (
	"time"

	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/nbd"
)

// cost returns the budget that a request consumes.
func cost(req nbd.Request) int {
	switch req.Type {
	case nbd.CmdRead, nbd.CmdWrite:
		return int(req.Len)
	case nbd.CmdCache:
		return int(min(req.Len, cacheBytes))
	case nbd.CmdBlockStatus:
		return maxExtents * nbd.ExtentSize
	}
	return 0
}

// grant is how a request may go on.
type grant uint8

const (
	grantNone   grant = iota // it must wait
	grantWhole               // it is charged to the budget
	grantRefuse              // it is charged, but the export is being dropped
	grantPieces              // it is not charged, and must be performed in pieces
)

// reserve charges one request with n bytes of data to the budget, and waits for it if necessary.
func (c *conn) reserve(n int) (grant, error) {
	c.mu.Lock()
	g := c.charge(n)
	c.mu.Unlock()
	if g != grantNone {
		return g, nil
	}
	return c.await(func() grant { return c.charge(n) })
}

// await leaves the socket unread until try grants something. try is called with c.mu held.
func (c *conn) await(try func() grant) (g grant, err error) {
	if err := c.submit(); err != nil { // the requests that hold the budget must be in flight
		return g, err
	}
	loop.Leave(c.nc)
	c.stopReading()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stalled, c.waiting = false, true
	defer func() { c.waiting = false }()
	t := time.AfterFunc(c.s.cfg.Unread, c.stall)
	defer t.Stop()
	for g = try(); g == grantNone; g = try() {
		if c.stalled {
			if c.noteLate(); c.leaving != staying || c.repliesUnread() || c.mayBeGivenUp() {
				return g, c.errUnread()
			}
			c.stalled = false
			t.Reset(c.s.cfg.Unread)
		}
		if c.leaving == leaveSilently {
			return g, errLeaving
		}
		c.changed.Wait()
	}
	c.noteLate()
	c.waitedAt = c.s.now()
	return g, nil
}

// charge charges a request of n bytes if it fits. Beyond Config.MaxAllBytes, a connection has up to pieceBytes
// in one request, so that a stalled volume does not stop the others. The caller must hold c.mu.
func (c *conn) charge(n int) grant {
	switch cfg := &c.s.cfg; {
	case c.requests >= cfg.MaxRequests:
		return grantNone
	case c.bytes+n <= cfg.MaxBytes && (n == 0 || c.s.held.Load()+int64(n) <= int64(cfg.MaxAllBytes)):
	case c.requests == 0 && n > pieceBytes:
		return grantPieces
	case c.bytes > 0 || n > pieceBytes:
		return grantNone
	}
	c.requests++
	c.bytes += n
	c.s.held.Add(int64(n))
	if c.leaving == leaveRefusing {
		return grantRefuse
	}
	return grantWhole
}

// refund takes a request off the budget, and wakes the reader if it waits for that.
func (c *conn) refund(bytes int) {
	c.mu.Lock()
	if c.over {
		c.mu.Unlock()
		return
	}
	c.requests--
	c.bytes -= bytes
	c.s.held.Add(-int64(bytes))
	waiting := c.waiting
	c.mu.Unlock()
	if waiting {
		c.changed.Broadcast()
	}
}

func (c *conn) stall() {
	c.mu.Lock()
	c.stalled = true
	c.mu.Unlock()
	c.changed.Broadcast()
}

// repliesUnread reports whether the budget is held by replies that the client does not take. The caller must
// hold c.mu.
func (c *conn) repliesUnread() bool {
	return c.requests > 0 && len(c.inFlight) == 0 && c.s.now()-c.active >= c.s.cfg.Unread/2
}
