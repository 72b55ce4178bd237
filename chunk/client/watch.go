package client

import (
	"cmp"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	pingID       = ^uint64(0) // the number of the link's own pings
	ticksPerPing = 3          // how often a Watch looks between two pings
	// restPings is for how many pings at most an idle connection leaves pinging to others:
	// 30 s, which is less than the kernel waits before it asks by itself (link.Pinged).
	restPings = 100
)

// Watch pings, also while requests are outstanding: a store that is slow to answer is not a
// dead peer. It ends a connection that brought no byte since silentPings pings. It counts its
// own ticks and not the clock, so that a process which was suspended itself does not blame
// its peers.
//
// Of the idle connections between two addresses one pings for all: a host has one for each
// volume. When none of them brings a byte, each pings for itself.
//
// The zero value is ready; it has a goroutine while it has connections.
type Watch struct {
	Every time.Duration // between pings (default 300 ms)

	mu    sync.Mutex // guards the fields below, and conn.watched
	peers map[way]peer
	idle  chan struct{} // closed when the last connection goes
}

// way is the addresses at the two ends of connections, without the port of ours.
type way struct{ from, to string }

// peer is the connections of one way.
type peer map[*conn]struct{}

// watched is what a Watch knows of a connection.
type watched struct {
	last    uint64 // conn.received at the last tick
	seen    uint64 // the same at the last ping's turn
	silent  int    // turns since the last byte that count against it
	resting int    // turns since the last byte that it has left to others: ≤ restPings
}

// add watches c until the function is called that it returns.
func (w *Watch) add(c *conn) (remove func()) {
	from, _, _ := net.SplitHostPort(c.nc.LocalAddr().String()) // of another kind of socket: all are one
	k := way{from, c.nc.RemoteAddr().String()}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.peers) == 0 {
		w.peers, w.idle = map[way]peer{}, make(chan struct{})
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

// between pings where an answer is awaited and nothing comes: only what is sent can go
// unacknowledged, and show the link layer that the path is gone.
func (p peer) between() {
	for c := range p {
		if now := c.received.Load(); now != c.watched.last {
			c.watched.last = now
		} else if c.awaits.Load() && c.waiting.Load() {
			c.ping()
		}
	}
}

// turn pings those that must, and the one that has rested longest.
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
			c.fail(status.Errorf(status.Timeout, "no byte for %v after a ping", silentPings*every))
			continue
		case s.silent > 0:
		case !heard && s.resting > 0:
			s.silent++ // the ping that another sent for it
		case heard && c != longest && !c.awaits.Load() && s.resting < restPings:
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
	c.out.Requests(&wire.Request{Kind: wire.Ping, ID: pingID})
	c.out.Flush()
}
