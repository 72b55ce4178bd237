package keyring

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// Credentials are a ring's for gRPC. Name is who is dialled; a server needs none.
func (r *Ring) Credentials(name string) credentials.TransportCredentials {
	return &grpcCredentials{r: r, name: name}
}

type grpcCredentials struct {
	r      *Ring
	name   string
	beside *Beside // of a server; nil: it serves calls alone
}

type authInfo struct {
	credentials.CommonAuthInfo
	r    *Ring
	peer Peer
	conn *accepted // of a server; nil: a local socket
}

// AuthType implements credentials.AuthInfo.
func (authInfo) AuthType() string { return "cairn" }

// ClientHandshake implements credentials.TransportCredentials.
func (g *grpcCredentials) ClientHandshake(ctx context.Context, addr string, c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	key := g.r.Key() // before the handshake: a later one is not to be taken for refused
	c, err := g.r.Dial(ctx, c, g.name)
	g.r.noteHandshake(addr, err)
	if _, is := c.(*tls.Conn); is && g.name == AnyMeta {
		c = &toNode{c, g.r, Key(key), addr}
	}
	return c, authInfo{}, err
}

// ServerHandshake implements credentials.TransportCredentials.
func (g *grpcCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if g.beside != nil {
		return g.beside.handshake(g.r, c)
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

// OverrideServerName implements credentials.TransportCredentials: names are the list's.
func (*grpcCredentials) OverrideServerName(string) error { return nil }

// Caller is who has made a call that a server with these credentials handles.
func Caller(ctx context.Context) Peer {
	if a, ok := authOf(ctx); ok {
		return a.r.now(a.peer)
	}
	return Peer{Anybody: true} // of a server without these credentials
}

// NoteClaim remembers, for Plain, the name that a caller without a key has given.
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

// Listener accepts connections as Accept does, for servers that take one as it is: the
// handshake happens at the first read, so that a slow one holds nobody up. Who may not
// call is told by may.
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

// lazyConn is a connection before and after its handshake.
type lazyConn struct {
	net.Conn // as accepted
	l        *listener
	once     sync.Once
	in       atomic.Pointer[net.Conn] // after the handshake; nil: refused, or not yet there
	err      error
}

func (c *lazyConn) ready() error {
	c.once.Do(func() {
		in, p, err := c.l.r.Accept(c.Conn)
		if err == nil {
			if err = c.l.may(p); err != nil {
				c.l.r.Refused(c.RemoteAddr(), p, err)
				_ = in.Close() // nothing was said
			}
		}
		if c.err = err; err == nil {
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
	return (*c.in.Load()).Write(b)
}
