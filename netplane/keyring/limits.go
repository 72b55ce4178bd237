// This file limits the connections and handshakes of clients.

package keyring

import (
	"context"
	"net"
	"slices"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits on the resources that unauthenticated clients can tie up. Handshakes are the most
// expensive, so each address may run only a few at a time while its other connections queue; a
// flood from one address then does not delay the others. Neither queued connections nor those with
// unknown keys can use up all connection slots.
var (
	connLimit      = share.Limit{What: "connections", Total: 16_384, Each: 1024} // across all of the daemon's sockets
	waitingLimit   = share.Limit{What: "connections that wait for their handshake", Total: 16_384, Each: 4096}
	handshakeLimit = share.Limit{What: "handshakes", Total: waitingLimit.Total, Each: 16}
)

const (
	maxStrangers  = 256      // connections with a key that is not in the trust list; such a client may want to join
	strangerBytes = 32 << 10 // how much each of those may send
	connWeight    = 2        // the calls that a handshake counts as
)

// hasUnknownKey reports whether a connection's key is unknown and the cluster requires
// authentication.
func (r *Ring) hasUnknownKey(c *accepted) bool {
	p := r.resolve(c.peer)
	return p.Name == "" && !p.Anybody
}

// addStranger records a connection with an unknown key. At the limit it closes the oldest such
// connection of the address that has the most. The caller must hold r.mu.
func (r *Ring) addStranger(c *accepted) {
	if len(r.strangers) == maxStrangers {
		i := share.Victim(r.strangers, func(c *accepted) share.Owner { return c.owner })
		if old := r.strangers[i]; r.hasUnknownKey(old) {
			_ = old.raw.Close() // it may have been closed long ago
		}
		r.strangers = slices.Delete(r.strangers, i, i+1)
	}
	r.strangers, c.stranger = append(r.strangers, c), true
}

// Read implements net.Conn. It limits what a client with an unknown key may send, because gRPC
// reads a whole request before the caller is checked.
func (c *accepted) Read(b []byte) (int, error) {
	if c.stranger && c.read > strangerBytes {
		if c.stranger = c.r.hasUnknownKey(c); c.stranger {
			return 0, status.Errorf(status.TooBig, "a client with an unknown key sent more than %d bytes", strangerBytes)
		}
	}
	n, err := c.Conn.Read(b)
	c.read += int64(n)
	return n, err
}

// enter waits for a handshake slot and returns a function that releases it. IPv6 addresses count
// one by one here, because the machines of a cluster usually share a prefix.
func (r *Ring) enter(from net.Addr) (leave func(), err error) {
	owner := share.Owner{Name: "address " + hostOf(from)}
	dequeue, err := r.waiting.Take(owner, waitingLimit)
	if err != nil {
		return nil, status.New(status.TooBig, err.Error())
	}
	ctx, cancel := context.WithTimeout(context.Background(), handshakeWait)
	defer cancel()
	release, err := r.handshakes.Wait(ctx, owner, handshakeLimit)
	if err != nil {
		dequeue()
		return nil, status.New(status.TooBig, err.Error())
	}
	return func() { release(); dequeue() }, nil
}

// count takes a connection from its owner's share.
func (r *Ring) count(c *accepted) (err error) {
	c.owner = r.resolve(c.peer).Owner(c.raw.RemoteAddr().String())
	r.shares.Rate.Charge(c.owner, connWeight)
	if c.release, err = r.open.Take(c.owner, connLimit); err != nil {
		return status.New(status.TooBig, err.Error())
	}
	return nil
}

func hostOf(a net.Addr) string {
	if host, _, err := net.SplitHostPort(a.String()); err == nil {
		return host
	}
	return a.String()
}
