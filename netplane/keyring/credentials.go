// This file adapts a Ring to gRPC transport credentials and to net.Listener.

package keyring

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/cairnstore/cairn/proto/pb"
)

// Credentials returns gRPC transport credentials. A client passes the name of the peer it dials; a
// server needs no name.
func (r *Ring) Credentials(name string) credentials.TransportCredentials {
	return &grpcCredentials{r: r, name: name}
}

type grpcCredentials struct {
	r      *Ring
	name   string
	second *SecondProtocol // server only; nil: gRPC only
}

type authInfo struct {
	credentials.CommonAuthInfo
	r    *Ring
	peer Peer
	conn *accepted // server only; nil: a local socket
}

// AuthType implements credentials.AuthInfo.
func (authInfo) AuthType() string { return "cairn" }

// ClientHandshake implements credentials.TransportCredentials.
func (g *grpcCredentials) ClientHandshake(ctx context.Context, addr string, c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	key := g.r.Key() // read before the handshake, so that a key rotated in later is not marked as rejected
	c, err := g.r.Dial(ctx, c, g.name)
	g.r.noteHandshake(addr, err)
	if _, is := c.(*tls.Conn); is && g.name == AnyMeta {
		c = &metaConn{c, g.r, Key(key), addr}
	}
	return c, authInfo{}, err
}

// ServerHandshake implements credentials.TransportCredentials.
func (g *grpcCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if g.second != nil {
		return g.second.handshake(g.r, c)
	}
	c, p, err := g.r.Accept(c)
	conn, _ := c.(*accepted)
	return c, authInfo{r: g.r, peer: p, conn: conn}, err
}

// Info implements credentials.TransportCredentials.
func (*grpcCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "cairn"}
}

// Clone implements credentials.TransportCredentials.
func (g *grpcCredentials) Clone() credentials.TransportCredentials {
	c := *g
	return &c
}

// OverrideServerName implements credentials.TransportCredentials. It does nothing, because names
// come from the trust list.
func (*grpcCredentials) OverrideServerName(string) error { return nil }

// Caller returns the peer that made a call to a server with these credentials.
func Caller(ctx context.Context) Peer {
	if a, ok := authOf(ctx); ok {
		p := a.r.resolve(a.peer)
		if method, _ := grpc.Method(ctx); method == pb.Meta_Join_FullMethodName { // registering a key is not a use of it
			return p
		}
		return a.r.noteUse(p)
	}
	return Peer{Anybody: true} // the server does not use these credentials
}

// NoteClaim records the name that a caller without a key has given, so that Plain can report it.
func NoteClaim(ctx context.Context, name string) {
	if a, ok := authOf(ctx); ok && a.conn != nil && a.peer.Key == (Key{}) && name != "" {
		a.conn.claimed.Store(&name)
	}
}

func authOf(ctx context.Context) (a authInfo, ok bool) {
	if p, has := peer.FromContext(ctx); has {
		a, ok = p.AuthInfo.(authInfo)
	}
	return a, ok
}

// Listener wraps l so that connections are authenticated as by Accept, for servers that take a
// plain net.Listener. The handshake runs on first use, so a slow client does not block others. The
// function may returns an error for peers that are not authorised.
func (r *Ring) Listener(l net.Listener, may func(Peer) error) net.Listener {
	if r == nil {
		return l
	}
	return &listener{l, r, may}
}

type listener struct {
	net.Listener
	r   *Ring
	may func(Peer) error
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &lazyConn{Conn: c, l: l}, nil
}

// lazyConn is a connection that performs its handshake on first use.
type lazyConn struct {
	net.Conn // as accepted
	l        *listener
	once     sync.Once
	in       atomic.Pointer[net.Conn] // the connection after the handshake; nil: rejected or not yet done
	peer     Peer
	err      error
}

func (c *lazyConn) ready() error {
	c.once.Do(func() {
		in, p, err := c.l.r.Accept(c.Conn)
		if err == nil {
			if err = c.l.may(p); err != nil {
				c.l.r.Refused(c.RemoteAddr(), p, err)
				_ = in.Close() // nothing was written
			}
		}
		if c.err = err; err == nil {
			c.peer = p
			c.in.Store(&in)
		}
	})
	return c.err
}

// Close implements net.Conn.
func (c *lazyConn) Close() error {
	if in := c.in.Load(); in != nil {
		return (*in).Close()
	}
	return c.Conn.Close()
}

// Read implements net.Conn.
func (c *lazyConn) Read(b []byte) (int, error) {
	if err := c.ready(); err != nil {
		return 0, err
	}
	return (*c.in.Load()).Read(b)
}

// Write implements net.Conn.
func (c *lazyConn) Write(b []byte) (int, error) {
	if err := c.ready(); err != nil {
		return 0, err
	}
	c.l.r.noteUse(c.peer) // a scraper keeps its connection
	return (*c.in.Load()).Write(b)
}
