package keyring

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// handshakeWait bounds what a stranger can keep open.
const handshakeWait = 5 * time.Second

// askedWait bounds the question whether a key is missing.
const askedWait = 500 * time.Millisecond

// tlsHello is the first byte of a connection that begins with TLS. None of the protocols
// spoken in clear begins so.
const tlsHello = 0x16

func (r *Ring) config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, Certificates: []tls.Certificate{r.own.Load().cert},
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true} // VerifyConnection looks the key up
}

// Accept finds out who has opened a connection, and whether it may stay: by TLS if it
// begins with that, as nobody in particular if it is plain and the list allows it. The
// connection it returns takes the place of c, which is closed after an error.
func (r *Ring) Accept(c net.Conn) (net.Conn, Peer, error) { return r.admit(c) }

// admit is Accept where clients may ask for one of these protocols.
func (r *Ring) admit(c net.Conn, protocols ...string) (net.Conn, Peer, error) {
	if l, ok := c.(*localConn); ok {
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
		err = r.keep(a)
	}
	if err != nil {
		r.Refused(c.RemoteAddr(), p, err)
		return nil, Peer{}, errors.Join(fmt.Errorf("connection from %s: %w", c.RemoteAddr(), err), c.Close())
	}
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
			return nil, Peer{}, status.Errorf(status.Permission, "it shows no key, and this cluster asks everybody for one")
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
		return nil, p, failed(err)
	}
	r.noteUnknown(p)
	p.Anybody = p.Name == "" && r.Trust().GetMode() != Require
	return t, p, nil
}

// failed says of a handshake's error whose fault it was: a connection that breaks, or takes
// too long, is nobody's refusal.
func failed(err error) error {
	var n net.Error
	if errors.Is(err, status.Permission) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, &n) && !isAlert(err) {
		return err
	}
	return status.Errorf(status.Permission, "it does not get through the TLS handshake: %w", err)
}

// isAlert reports whether one end has told the other what it does not like. Go wraps that as
// an error of the network.
func isAlert(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && (op.Op == "remote error" || op.Op == "local error")
}

// peek returns the first byte of a connection and leaves it there.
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

// Dial proves who both ends of a connection are that this side has opened to name: one of
// the list, or "meta/" for any metadata node. A name that is in the list is never spoken
// to in clear, whatever somebody in between answers. The connection it returns takes the
// place of c, which is closed after an error.
func (r *Ring) Dial(ctx context.Context, c net.Conn, name string) (net.Conn, error) {
	if _, local := c.(*net.UnixConn); local || r.plainTo(name) {
		return c, nil
	}
	t, err := r.dial(ctx, c, is(name))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot be sure that %s is %s: %w", c.RemoteAddr(), name, err), c.Close())
	}
	return t, nil
}

// is checks that a peer has the place in the list that it should have.
func is(name string) func(Peer, tls.ConnectionState) error {
	return func(p Peer, _ tls.ConnectionState) error {
		if !named(p.Name, name) {
			return status.Errorf(status.Permission, "it shows the key of %q", p.Name)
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

// plainTo says whether a name is spoken to in clear: without a list, or where that lets
// machines in which have no key yet.
func (r *Ring) plainTo(name string) bool {
	t := r.Trust()
	if t == nil {
		return true
	}
	known := func(id *pb.Identity) bool { return id.RemovedUnixNs == 0 && named(id.Name, name) }
	for _, id := range t.Keys {
		if known(id) {
			return false
		}
	}
	return t.Mode != Require
}

// Asked reports whether somebody at one of these addresses speaks TLS: who has been
// refused without a key learns so what was missing.
func Asked(addrs []string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), askedWait)
	defer cancel()
	for _, a := range addrs {
		d := tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}} // nothing is said
		if c, err := d.DialContext(ctx, "tcp", a); err == nil {
			_ = c.Close() // nothing was said
			return true
		}
	}
	return false
}
