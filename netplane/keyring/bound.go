package keyring

import (
	"net"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Bounds of what strangers can make a daemon hold. Handshakes cost the most: each address
// has a few at a time, and its others wait for these, so that a flood from one does not
// delay the rest. Neither those who wait nor those whom nobody knows take all the room.
const (
	maxConns      = 16_384 // of all its sockets together
	maxHandshakes = 16     // of one address
	maxWaiting    = 4096   // of one address, with those
	maxStrangers  = 1024   // connections with a key that is not in the list: one may want to join
)

// strange reports whether a connection's key is one that nobody knows.
func (r *Ring) strange(c *accepted) bool {
	p := r.now(c.peer)
	return p.Name == "" && !p.Anybody
}

// addStranger makes room for such a connection by ending the oldest one. r.mu is held.
func (r *Ring) addStranger(c *accepted) {
	if len(r.strangers) == maxStrangers {
		if old := r.strangers[0]; r.strange(old) {
			_ = old.raw.Close() // it may have ended long ago
		}
		r.strangers = slices.Delete(r.strangers, 0, 1)
	}
	r.strangers = append(r.strangers, c)
}

// gate has the handshakes of one address.
type gate struct {
	slots chan struct{}
	users int // under way or waiting
}

// enter waits for a handshake's turn, and returns what ends it.
func (r *Ring) enter(from net.Addr) (leave func(), err error) {
	host := hostOf(from)
	r.mu.Lock()
	if len(r.conns)+r.entering >= maxConns {
		r.mu.Unlock()
		return nil, status.Errorf(status.TooBig, "%d connections are open, as many as are allowed", maxConns)
	}
	g := r.gates[host]
	if g == nil {
		g = &gate{slots: make(chan struct{}, maxHandshakes)}
		r.gates[host] = g
	}
	if g.users >= maxWaiting {
		r.mu.Unlock()
		return nil, status.Errorf(status.TooBig, "%d others from %s wait for their handshake", maxWaiting, host)
	}
	g.users++
	r.entering++
	r.mu.Unlock()
	done := func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.entering--
		if g.users--; g.users == 0 {
			delete(r.gates, host)
		}
	}
	t := time.NewTimer(handshakeWait)
	defer t.Stop()
	select {
	case g.slots <- struct{}{}:
		return func() { <-g.slots; done() }, nil
	case <-t.C:
		done()
		return nil, status.Errorf(status.TooBig, "%d others from %s have not finished their handshake", maxHandshakes, host)
	}
}

func hostOf(a net.Addr) string {
	if host, _, err := net.SplitHostPort(a.String()); err == nil {
		return host
	}
	return a.String()
}
