// This file implements the mutual TLS handshake for accepted and dialled connections.

package keyring

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/netplane/resolve"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// handshakeWait limits how long an unauthenticated client can keep a connection open.
const handshakeWait = 5 * time.Second

// askedWait is the timeout of Asked.
const askedWait = 500 * time.Millisecond

// tlsHello is the first byte of a TLS connection. None of the plaintext protocols starts with it.
const tlsHello = 0x16

func (r *Ring) config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, Certificates: []tls.Certificate{r.own.Load().cert},
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true} // VerifyConnection checks the key against the trust list
}

// Accept authenticates an incoming connection: by TLS if the client starts a handshake, or as
// anonymous if the connection is plaintext and the trust list allows that. The returned connection
// replaces c. On error, c is closed.
func (r *Ring) Accept(c net.Conn) (net.Conn, Peer, error) { return r.admit(c) }

// admit is like Accept, and offers the given ALPN protocols.
func (r *Ring) admit(c net.Conn, protocols ...string) (net.Conn, Peer, error) {
	if l, ok := c.(*localConn); ok {
		r.noteVisit(l.peer)
		return c, l.peer, nil
	}
	if r == nil {
		return c, Peer{Anybody: true}, nil
	}
	t, p, err := r.accept(c, protocols...)
	a := &accepted{Conn: c, raw: c, r: r, peer: p}
	if t != nil {
		a.Conn = t
	}
	if err == nil {
		err = c.SetDeadline(time.Time{})
	}
	if err == nil {
		err = r.register(a)
	}
	if err != nil {
		r.Refused(c.RemoteAddr(), p, err)
		return nil, Peer{}, errors.Join(fmt.Errorf("connection from %s: %w", c.RemoteAddr(), err), c.Close())
	}
	r.forgetRefusal(p.Name)
	return a, p, nil
}

func (r *Ring) accept(c net.Conn, protocols ...string) (*tls.Conn, Peer, error) {
	leave, err := r.enter(c.RemoteAddr())
	if err != nil {
		return nil, Peer{}, err
	}
	defer leave()
	if err := c.SetDeadline(time.Now().Add(handshakeWait)); err != nil {
		return nil, Peer{}, err
	}
	first, err := peek(c)
	if err != nil {
		return nil, Peer{}, err
	}
	if first != tlsHello {
		if r.Trust().GetMode() == Require {
			return nil, Peer{}, status.Errorf(status.Permission, "the client presented no key, and this cluster requires authentication")
		}
		return nil, Peer{Anybody: true}, nil
	}
	var p Peer
	conf := r.config()
	conf.NextProtos = protocols
	conf.VerifyConnection = func(cs tls.ConnectionState) (err error) {
		p, err = r.list.Load().peer(cs)
		return err
	}
	t := tls.Server(c, conf)
	if err := t.Handshake(); err != nil {
		return nil, p, classifyHandshakeError(err)
	}
	r.noteUnknown(p)
	p.Anybody = p.Name == "" && r.Trust().GetMode() != Require
	return t, p, nil
}

// classifyHandshakeError marks a handshake error as status.Permission, unless the connection merely
// broke or timed out.
func classifyHandshakeError(err error) error {
	var n net.Error
	if errors.Is(err, status.Permission) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, &n) && !isAlert(err) {
		return err
	}
	return status.Errorf(status.Permission, "TLS handshake failed: %w", err)
}

// isAlert reports whether err is a TLS alert from either end. Go wraps alerts in network errors.
func isAlert(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && (op.Op == "remote error" || op.Op == "local error")
}

// peek returns the first byte of a connection without consuming it.
func peek(c net.Conn) (byte, error) {
	sc, ok := c.(syscall.Conn)
	if !ok {
		return 0, status.Errorf(status.Internal, "a connection of type %T has no socket", c)
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0, err
	}
	var b [1]byte
	var n int
	var rerr error
	err = raw.Read(func(fd uintptr) bool {
		n, _, rerr = unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK)
		return !errors.Is(rerr, unix.EAGAIN) && !errors.Is(rerr, unix.EINTR)
	})
	if err = errors.Join(err, rerr); err != nil {
		return 0, err
	}
	if n == 0 {
		return 0, io.EOF
	}
	return b[0], nil
}

// Dial mutually authenticates an outgoing connection to name, which is a name in the trust list or
// "meta/" for any metadata node. A connection to a listed name is never downgraded to plaintext,
// whatever a man in the middle replies. The returned connection replaces c. On error, c is closed.
func (r *Ring) Dial(ctx context.Context, c net.Conn, name string) (net.Conn, error) {
	if _, local := c.(*net.UnixConn); local || r.plainTo(name) {
		return c, nil
	}
	t, err := r.dial(ctx, c, expectName(name))
	if err != nil {
		return nil, errors.Join(dialError(c, name, err), c.Close())
	}
	return t, nil
}

// dialError explains a failed handshake with name. A timeout says nothing about the peer's key.
func dialError(c net.Conn, name string, err error) error {
	if n, is := errors.AsType[net.Error](err); is && n.Timeout() || errors.Is(err, status.Timeout) {
		return fmt.Errorf("the handshake with %s at %s timed out: %w", name, c.RemoteAddr(), err)
	}
	return fmt.Errorf("cannot verify that %s is %s: %w", c.RemoteAddr(), name, err)
}

// expectName returns a check that the peer has the given name in the trust list.
func expectName(name string) func(Peer, tls.ConnectionState) error {
	return func(p Peer, _ tls.ConnectionState) error {
		if !named(p.Name, name) {
			return status.Errorf(status.Permission, "the peer presented the key of %q", p.Name)
		}
		return nil
	}
}

func (r *Ring) dial(ctx context.Context, c net.Conn, check func(Peer, tls.ConnectionState) error, protocols ...string) (*tls.Conn, error) {
	conf := r.config()
	conf.NextProtos = protocols
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		p, err := r.list.Load().peer(cs)
		if err != nil {
			return err
		}
		r.noteUnknown(p)
		return check(p, cs)
	}
	t := tls.Client(c, conf)
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return t, nil
}

func named(is, want string) bool {
	return is == want || strings.HasSuffix(want, "/") && strings.HasPrefix(is, want)
}

// plainTo reports whether connections to name use plaintext. They do if there is no trust list, or
// if name has no key yet and the list admits machines without one.
func (r *Ring) plainTo(name string) bool {
	t := r.Trust()
	if t == nil {
		return true
	}
	known := func(id *pb.Identity) bool { return id.RemovedUnixNs == 0 && named(id.Name, name) }
	if slices.ContainsFunc(t.Keys, known) {
		return false
	}
	return t.Mode != Require
}

// Asked reports whether a server at any of the addresses speaks TLS. A client that was rejected
// without a key uses it to find out that authentication is required.
func Asked(addrs []string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), askedWait)
	defer cancel()
	for _, a := range addrs {
		host, port, _ := net.SplitHostPort(a) // an invalid address does not resolve
		ips, _ := resolve.Host(ctx, host)
		for _, ip := range ips {
			d := tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}} // no data is sent
			if c, err := d.DialContext(ctx, "tcp", net.JoinHostPort(ip.String(), port)); err == nil {
				_ = c.Close() // nothing was written
				return true
			}
		}
	}
	return false
}
