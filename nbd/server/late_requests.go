// This file guards against requests that were left unread while their volume was busy.
//
// A client may give up a request that lies in the socket and send it again over another connection, and the
// first copy must not overwrite newer data later. So once requests have been unread for Config.Unread, the
// connection is late, and ends at any sign that the client may have done so.

package server

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/runset"
	"github.com/cairnstore/cairn/proto/status"
)

// Changes are tracked in units of changeUnit bytes. More than maxChangedRuns runs of them count as the whole volume.
const (
	changeUnit     = 1 << 20
	maxChangedRuns = 4096
)

// siblings is what the connections of one export know of each other.
type siblings struct {
	opened  atomic.Int64 // connections so far
	anyLate atomic.Bool

	mu   sync.Mutex
	late map[*conn]runset.Set // for each late TCP connection, the units that the others have changed since
}

// join relates a new connection to the others of its export. The caller must hold s.mu.
func (c *conn) join(others []*conn) {
	if len(others) > 0 {
		c.siblings = others[0].siblings
	} else {
		c.siblings = &siblings{late: map[*conn]runset.Set{}}
	}
	c.siblings.opened.Add(1)
}

// stopReading notes which connections the client had when the server began to leave this one unread.
func (c *conn) stopReading() {
	if !c.late && c.waitedAt < c.readAt {
		c.siblingsSeen = c.siblings.opened.Load()
	}
}

// noteLate records whether waiting for the budget has left requests unread for too long.
func (c *conn) noteLate() {
	if c.s.now()-c.readAt >= c.s.cfg.Unread {
		c.setLate(true)
	}
}

func (c *conn) setLate(late bool) {
	if c.late == late {
		return
	}
	if c.late = late; !c.tcp {
		return
	}
	s := c.siblings
	s.mu.Lock()
	defer s.mu.Unlock()
	if delete(s.late, c); late {
		s.late[c] = nil
	}
	s.anyLate.Store(len(s.late) > 0)
}

// mayBeGivenUp reports whether the client may have sent late requests again: it has closed the connection, or
// has opened another one since. A connection is late until its socket is empty. One of several over TCP stays
// late, because more old requests may be in the client's buffer.
func (c *conn) mayBeGivenUp() bool {
	if !c.late {
		return false
	}
	events := pendingEvents(underTLS(c.nc))
	if events&^unix.POLLIN != 0 || c.siblings.opened.Load() > c.siblingsSeen || c.overtaken() {
		return true
	}
	if events == 0 && c.r == c.w && !c.waiting && (!c.tcp || c.siblings.opened.Load() == 1) {
		c.setLate(false)
	}
	return false
}

// overtaken reports whether the batch changes what another connection has changed since this one became late.
// Over TCP that is the only sign, because the end of a connection arrives after its requests.
func (c *conn) overtaken() bool {
	s := c.siblings
	s.mu.Lock()
	defer s.mu.Unlock()
	changed := s.late[c]
	for _, r := range c.batch {
		for unit, end := changedUnits(r.req); unit < end; unit++ {
			if len(changed) > maxChangedRuns || changed.Has(unit) {
				return true
			}
		}
	}
	return false
}

// tellLateSiblings records what the batch changes.
func (c *conn) tellLateSiblings() {
	s := c.siblings
	if !s.anyLate.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for other, changed := range s.late {
		for _, r := range c.batch {
			for unit, end := changedUnits(r.req); other != c && unit < end && len(changed) <= maxChangedRuns; unit++ {
				changed = changed.Add(unit)
			}
		}
		s.late[other] = changed
	}
}

func changedUnits(req nbd.Request) (first, end uint32) {
	if req.Type != nbd.CmdWrite && req.Type != nbd.CmdTrim && req.Type != nbd.CmdWriteZeroes {
		return 0, 0
	}
	return uint32(req.Off / changeUnit), uint32((req.Off + uint64(req.Len) + changeUnit - 1) / changeUnit)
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
