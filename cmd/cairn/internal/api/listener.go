// This file shares the server's connections among its clients.

package api

import (
	"context"
	"crypto/tls"
	"net"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/internal/share"
)

// A connection is anonymous until one of its requests has authenticated, and from then on uses that
// caller's share.
const (
	maxAnonymousConns = 512
	connWeight        = 2 // the requests that a connection, with its TLS handshake, counts as
)

var connLimit = share.Limit{What: "connections", Total: 1024, Each: 128}

// sharedListener accepts every connection at once. To make room, it closes the oldest anonymous
// connection of the address that has the most.
type sharedListener struct {
	net.Listener
	authenticated share.Pool
	wasted        share.Pacer // by address: connections that ended without having authenticated

	mu        sync.Mutex    // guards anonymous, and release in all connections
	anonymous []*sharedConn // oldest first
}

type sharedConn struct {
	net.Conn
	l       *sharedListener
	from    share.Owner
	turn    func() error // waits, once, until the address may have another handshake
	release func()       // nil while the connection is anonymous
}

// Accept implements net.Listener.
func (l *sharedListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &sharedConn{Conn: nc, l: l, from: share.Address(nc.RemoteAddr().String())}
	c.turn = sync.OnceValue(func() error { return l.wasted.Wait(context.Background(), c.from, 0) })
	var victim *sharedConn
	l.mu.Lock()
	if l.anonymous = append(l.anonymous, c); len(l.anonymous) > maxAnonymousConns {
		victim = l.anonymous[share.Victim(l.anonymous, func(c *sharedConn) share.Owner { return c.from })]
	}
	l.mu.Unlock()
	if victim != nil {
		_ = victim.Close() // its client connects again
	}
	return c, nil
}

// Read implements net.Conn.
func (c *sharedConn) Read(b []byte) (int, error) {
	if err := c.turn(); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

// Close implements net.Conn.
func (c *sharedConn) Close() error {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if c.release != nil {
		c.release()
	} else if c.leaveAnonymous() {
		c.l.wasted.Charge(c.from, connWeight)
	}
	return c.Conn.Close()
}

// leaveAnonymous reports whether c was open and anonymous. c.l.mu must be held.
func (c *sharedConn) leaveAnonymous() bool {
	i := slices.Index(c.l.anonymous, c)
	if i >= 0 {
		c.l.anonymous = slices.Delete(c.l.anonymous, i, i+1)
	}
	return i >= 0
}

// assign moves an anonymous connection to an owner's share, and charges the owner for its handshake.
// It returns false if the share is full; the connection must then not be kept alive.
func (c *sharedConn) assign(owner share.Owner, rate *share.Pacer) bool {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if c.release != nil || !slices.Contains(c.l.anonymous, c) {
		return true
	}
	rate.Charge(owner, connWeight)
	release, err := c.l.authenticated.Take(owner, connLimit)
	if err == nil {
		c.release = release
		c.leaveAnonymous()
	}
	return err == nil
}

type connKey struct{}

// withConn is the server's ConnContext.
func withConn(ctx context.Context, c net.Conn) context.Context {
	if t, is := c.(*tls.Conn); is {
		c = t.NetConn()
	}
	return context.WithValue(ctx, connKey{}, c)
}
