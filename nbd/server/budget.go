// This file limits the memory of requests. A connection without budget is not read, which makes its client wait.
//
// That has a danger. A client may give up a request that lies in the socket and send it again over another
// connection, and the first copy must not overwrite newer data later. So once requests have been unread for
// Config.Unread, the connection ends at any sign that the client may have done so.

package server

import (
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// Beyond Config.MaxAllBytes, a connection has one request with data at a time, so that a stalled volume
// does not stop the others. The large ones among them share one overdraft per export.
const (
	smallBytes     = 64 << 10
	overdraftBytes = 2 * nbd.MaxPayload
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

// join relates a new connection to the others of its export. The caller must hold s.mu.
func (c *conn) join(others []*conn) {
	c.overdraft = new(atomic.Int64)
	for _, o := range others {
		c.overdraft = o.overdraft
		c.rivals.Add(1)
		o.rivals.Add(1)
	}
}

// reserve charges one request with n bytes of data to the budget, and waits for it if necessary. refusing
// reports that the export is being dropped and the request must be rejected.
func (c *conn) reserve(n int) (refusing bool, err error) {
	c.mu.Lock()
	if c.charge(n) {
		refusing = c.leaving == leaveRefusing
		c.mu.Unlock()
		return refusing, nil
	}
	c.mu.Unlock()
	if err := c.submit(); err != nil { // the requests that hold the budget must be in flight
		return false, err
	}
	if loop.Leave(c.nc); !c.late && c.waitedAt < c.readAt {
		c.rivalsSeen = c.rivals.Load()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stalled, c.waiting = false, true
	defer func() { c.waiting = false }()
	t := time.AfterFunc(c.s.cfg.Unread, c.stall)
	defer t.Stop()
	for !c.charge(n) {
		if c.stalled {
			if c.noteLate(); c.leaving != staying || c.repliesUnread() || c.mayBeGivenUp() {
				return false, c.errUnread()
			}
			c.stalled = false
			t.Reset(c.s.cfg.Unread)
		}
		if c.leaving == leaveSilently {
			return false, errLeaving
		}
		c.changed.Wait()
	}
	c.noteLate()
	c.waitedAt = c.s.now()
	return c.leaving == leaveRefusing, nil
}

// charge charges a request of n bytes if it fits, and reports whether it has. The caller must hold c.mu.
func (c *conn) charge(n int) bool {
	switch cfg := &c.s.cfg; {
	case c.requests >= cfg.MaxRequests:
		return false
	case c.bytes+n <= cfg.MaxBytes && (n == 0 || c.s.held.Load()+int64(n) <= int64(cfg.MaxAllBytes)):
	case c.bytes > 0 || n > smallBytes && !c.overdraw(int64(n)):
		return false
	}
	c.requests++
	c.bytes += n
	c.s.held.Add(int64(n))
	return true
}

func (c *conn) overdraw(n int64) bool {
	for was := c.overdraft.Load(); was+n <= overdraftBytes; was = c.overdraft.Load() {
		if c.overdraft.CompareAndSwap(was, was+n) {
			c.overdrawn = n
			return true
		}
	}
	return false
}

// refund takes a request off the budget, and wakes the readers that wait for that.
func (c *conn) refund(bytes int) {
	c.mu.Lock()
	if c.over {
		c.mu.Unlock()
		return
	}
	c.requests--
	c.bytes -= bytes
	c.s.held.Add(-int64(bytes))
	waiting, repaid := c.waiting, c.bytes == 0 && c.overdrawn > 0
	if repaid {
		c.overdraft.Add(-c.overdrawn)
		c.overdrawn = 0
	}
	c.mu.Unlock()
	if repaid {
		c.s.wakeReaders(c.name)
	} else if waiting {
		c.changed.Broadcast()
	}
}

func (s *Server) wakeReaders(export string) {
	s.mu.Lock()
	users := slices.Clone(s.users[export])
	s.mu.Unlock()
	for _, c := range users {
		c.mu.Lock()
		c.changed.Broadcast()
		c.mu.Unlock()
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

// noteLate records whether waiting for the budget has left requests unread for too long.
func (c *conn) noteLate() {
	c.late = c.late || c.s.now()-c.readAt >= c.s.cfg.Unread
}

// mayBeGivenUp reports whether the client may have sent late requests again: it has closed the connection, or
// has opened another one since. Over TCP any other connection counts, because the end of this one would arrive
// only after its requests. A connection is late until its socket is empty.
func (c *conn) mayBeGivenUp() bool {
	if !c.late {
		return false
	}
	events := pendingEvents(underTLS(c.nc))
	if events&^unix.POLLIN != 0 || c.rivals.Load() > c.rivalsSeen || c.tcp && c.rivals.Load() > 0 {
		return true
	}
	if events == 0 && c.r == c.w && !c.waiting {
		c.late = false
	}
	return false
}

func (c *conn) errUnread() error {
	return status.Errorf(status.Timeout, "requests were unread for %v, and the client has stopped reading, has left or uses another connection: it must send them again", c.s.cfg.Unread)
}

// pendingEvents returns POLLIN if a socket has data, and other bits if it has ended or cannot be asked.
func pendingEvents(nc net.Conn) int16 {
	events := int16(unix.POLLERR)
	if sc, ok := nc.(syscall.Conn); ok {
		if rc, err := sc.SyscallConn(); err == nil {
			_ = rc.Control(func(fd uintptr) { // fails if the connection is closed
				p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN | unix.POLLRDHUP}}
				if _, err := unix.Poll(p, 0); err == nil {
					events = p[0].Revents
				} else if err == unix.EINTR { // only if there is no event
					events = 0
				}
			})
		}
	}
	return events
}
