// This file detects dead peers with pings.

package client

import (
	"cmp"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	ticksPerPing = 3 // checks per ping interval
	// restPings is the maximum number of ping intervals for which an idle connection relies on the
	// pings of others. That is 30 s, less than the kernel's keepalive delay (link.Pinged).
	restPings = 100
)

// Watch pings connections and closes those that have received nothing for silentPings pings. It
// also pings while requests are outstanding, because a slow store is not a dead peer. It counts its
// own ticks instead of elapsed time, so that a process that was suspended does not blame its peers.
//
// A host has one connection per volume, so one idle connection pings for all those between the same
// two addresses. When none of them receives anything, each pings for itself.
//
// The zero value is ready to use. A Watch runs a goroutine while it has connections.
type Watch struct {
	Every time.Duration // ping interval (default 300 ms)

	mu    sync.Mutex // guards the fields below, and conn.watched
	peers map[addrPair]peer
	idle  chan struct{} // closed when the last connection is removed
}

// addrPair is the addresses at both ends of a connection, without the local port.
type addrPair struct{ from, to string }

// peer is the set of connections with the same addrPair.
type peer map[*conn]struct{}

// watched is a Watch's state for one connection.
type watched struct {
	last    uint64 // conn.received at the last tick
	seen    uint64 // conn.received at the last ping interval
	silent  int    // intervals since the last byte that count towards the timeout
	resting int    // intervals since the last byte in which others pinged for it; ≤ restPings
}

// add watches c until the returned function is called.
func (w *Watch) add(c *conn) (remove func()) {
	from, _, _ := net.SplitHostPort(c.nc.LocalAddr().String()) // other socket types all share one key
	k := addrPair{from, c.nc.RemoteAddr().String()}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.peers) == 0 {
		w.peers, w.idle = map[addrPair]peer{}, make(chan struct{})
		go w.run(w.idle)
	}
	if w.peers[k] == nil {
		w.peers[k] = peer{}
	}
	w.peers[k][c] = struct{}{}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if delete(w.peers[k], c); len(w.peers[k]) == 0 {
			delete(w.peers, k)
		}
		if len(w.peers) == 0 {
			close(w.idle)
		}
	}
}

func (w *Watch) run(idle <-chan struct{}) {
	every := cmp.Or(w.Every, defaultPing)
	for tick := 1; ; tick++ {
		select {
		case <-idle:
			return
		case <-time.After(linux.UntilNext(every / ticksPerPing)):
		}
		w.mu.Lock()
		for _, p := range w.peers {
			if tick%ticksPerPing == 0 {
				p.turn(every)
			} else {
				p.between()
			}
		}
		w.mu.Unlock()
	}
}

// between sends extra pings on connections that await a reply and receive nothing. Only sent data
// can go unacknowledged, which is how the link layer detects a broken path.
func (p peer) between() {
	for c := range p {
		if now := c.received.Load(); now != c.watched.last {
			c.watched.last = now
		} else if c.awaited.Load() > 0 && c.waiting.Load() {
			c.ping()
		}
	}
}

// turn pings the connections that need it, and the one that has been idle longest.
func (p peer) turn(every time.Duration) {
	heard := false
	var longest *conn
	for c := range p {
		s := &c.watched
		if got := c.received.Load(); got != s.seen || !c.waiting.Load() {
			s.seen, s.silent, s.resting, heard = got, 0, 0, true
		}
		if s.silent == 0 && (longest == nil || s.resting > longest.watched.resting) {
			longest = c
		}
	}
	for c := range p {
		s := &c.watched
		switch {
		case s.silent == silentPings:
			c.fail(status.Errorf(status.Timeout, "no response for %v after a ping", silentPings*every))
			continue
		case s.silent > 0:
		case !heard && s.resting > 0:
			s.silent++ // counts the ping that another connection sent for it
		case heard && c != longest && c.awaited.Load() == 0 && s.resting < restPings:
			s.resting++
			continue
		}
		s.silent++
		c.ping()
	}
}

func (c *conn) ping() {
	if err := c.out.Err(); err != nil {
		c.fail(fmt.Errorf("cannot send: %w", err))
		return
	}
	c.out.Requests(&wire.Request{Kind: wire.Ping, ID: stream.PingID})
	c.out.Flush()
}
