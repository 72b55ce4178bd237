// This file lets a daemon serve a second protocol on its gRPC port, selected by ALPN.

package keyring

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"google.golang.org/grpc/credentials"

	"github.com/cairnstore/cairn/proto/status"
)

// SecondProtocol is a protocol that a daemon also serves on its gRPC port, to clients that request it
// in the TLS handshake (ALPN). The same keys apply, and no extra port is opened.
type SecondProtocol struct {
	Protocol string
	// Serve receives a connection after its handshake and must close it. It may block.
	Serve func(net.Conn, Peer)
}

// CredentialsWithProtocol returns gRPC server credentials that hand connections of the second protocol to
// b.Serve.
func (r *Ring) CredentialsWithProtocol(b SecondProtocol) credentials.TransportCredentials {
	return &grpcCredentials{r: r, second: &b}
}

func (b *SecondProtocol) handshake(r *Ring, c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, p, err := r.admit(c, b.Protocol)
	if a, is := c.(*accepted); is && err == nil && a.protocol() == b.Protocol {
		go b.Serve(a, r.resolve(p))
		return nil, nil, credentials.ErrConnDispatched
	}
	return c, authInfo{r: r, peer: p}, err
}

// protocol returns the protocol negotiated by ALPN, or "" if there is none.
func (c *accepted) protocol() string {
	if t, is := c.Conn.(*tls.Conn); is {
		return t.ConnectionState().NegotiatedProtocol
	}
	return ""
}

// NetConn returns the socket below TLS. Closing it does not block on sending close_notify.
func (c *accepted) NetConn() net.Conn { return c.raw }

// DialFor is like Dial, for a second protocol on a daemon's gRPC port. It always requires TLS.
func (r *Ring) DialFor(ctx context.Context, c net.Conn, name, protocol string) (net.Conn, error) {
	if r == nil || r.plainTo(name) {
		return nil, errors.Join(status.Errorf(status.Permission, "cannot reach %s over TLS: this requires a credential (`cairn login`) and a cluster with authentication enabled (`cairn secure`)", name), c.Close())
	}
	t, err := r.dial(ctx, c, expectName(name), protocol)
	if err != nil {
		return nil, errors.Join(dialError(c, name, err), c.Close())
	}
	if t.ConnectionState().NegotiatedProtocol != protocol {
		return nil, errors.Join(status.Errorf(status.Unsupported, "%s does not serve volumes to other machines: check the address", name), c.Close())
	}
	return t, nil
}
