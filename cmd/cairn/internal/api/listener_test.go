package api

import (
	"net"
	"testing"

	"github.com/cairnstore/cairn/internal/share"
)

type pipeListener struct{ net.Listener }

func (pipeListener) Accept() (net.Conn, error) {
	c, _ := net.Pipe()
	return c, nil
}

// An authenticated connection is never evicted, and returns to its owner's share when it closes.
func TestAuthenticatedConnectionsAreShared(t *testing.T) {
	l, acme := &sharedListener{Listener: pipeListener{}}, share.Owner{Name: "tenant acme"}
	var rate share.Pacer
	accept := func() *sharedConn {
		c, _ := l.Accept()
		return c.(*sharedConn)
	}
	first := accept()
	for c, n := first, 1; n <= connLimit.Each+1; c, n = accept(), n+1 {
		if kept := c.assign(acme, &rate); kept != (n <= connLimit.Each) {
			t.Fatalf("connection %d is kept alive: %v", n, kept)
		}
	}
	for range 2 * maxAnonymousConns {
		accept()
	}
	if len(l.anonymous) != maxAnonymousConns || accept().assign(acme, &rate) || !accept().assign(share.Owner{Name: "tenant globex"}, &rate) {
		t.Errorf("after a flood, %d connections are anonymous, or the shares have changed", len(l.anonymous))
	}
	if err := first.Close(); err != nil || !accept().assign(acme, &rate) {
		t.Errorf("a closed connection still counts: %v", err)
	}
}
