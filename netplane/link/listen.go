// This file implements a listener on all of a host's data addresses.

package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Config configures Listen.
type Config struct {
	Addr string      // "host:port", or a comma-separated list; port 0 lets the kernel choose
	TLS  *tls.Config // nil: plain
	DSCP int         // DSCP of the packets that accepted connections send
	Echo bool        // answer probes on the same ports, over UDP

	UserTimeout time.Duration // of accepted connections; 0: UserTimeoutMs
}

// Listen listens on all of c.Addr; accepted connections are tuned like dialed
// ones. A TLS handshake happens at the first read or write of the connection.
func Listen(c Config) (_ net.Listener, err error) {
	m := &listener{cfg: c, accepted: make(chan accepted), closed: make(chan struct{})}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.closeAll())
		}
	}()
	lc := net.ListenConfig{KeepAliveConfig: keepAlive()}
	for _, addr := range SplitAddrs(c.Addr) {
		var l net.Listener
		resolved, err := resolveOne(context.Background(), addr)
		if err == nil {
			l, err = lc.Listen(context.Background(), "tcp", resolved[0])
		}
		if err != nil {
			return nil, status.Errorf(status.Unavailable, "cannot listen on %s: %w", addr, err)
		}
		m.tcp = append(m.tcp, l)
		if !c.Echo {
			continue
		}
		e, err := newEcho(l.Addr().(*net.TCPAddr).AddrPort())
		if err != nil && addr == c.Addr {
			continue // a single address works without probes, and its path is reported as not measured
		}
		if err != nil {
			return nil, status.Errorf(status.Unavailable, "cannot answer probes on %s: %w", addr, err)
		}
		m.echo = append(m.echo, e)
	}
	for _, e := range m.echo {
		m.wg.Go(e.serve)
	}
	if len(m.tcp) > 1 {
		for _, l := range m.tcp {
			m.wg.Go(func() { m.gather(l) })
		}
	}
	if c.TLS != nil {
		return tls.NewListener(m, c.TLS), nil
	}
	return m, nil
}

// listener combines one or more TCP listeners.
type listener struct {
	tcp      []net.Listener
	echo     []*echo
	cfg      Config
	accepted chan accepted // used only with more than one listener
	closed   chan struct{}
	once     sync.Once
	wg       sync.WaitGroup
}

type accepted struct {
	c   net.Conn
	err error
}

// gather forwards what one of several listeners accepts. It forwards errors too, for the caller of
// Accept to handle.
func (m *listener) gather(l net.Listener) {
	for {
		c, err := l.Accept()
		select {
		case m.accepted <- accepted{c, err}:
		case <-m.closed:
			if c != nil {
				_ = c.Close() // nothing was written
			}
			return
		}
	}
}

func (m *listener) next() (net.Conn, error) {
	if len(m.tcp) == 1 {
		return m.tcp[0].Accept()
	}
	select {
	case a := <-m.accepted:
		return a.c, a.err
	case <-m.closed:
		return nil, net.ErrClosed
	}
}

// Accept returns the next connection whose socket options could be set. A connection that failed
// before then is skipped, since that is not an error of the listener.
func (m *listener) Accept() (net.Conn, error) {
	for {
		c, err := m.next()
		if err != nil {
			return nil, err
		}
		if tune(c.(*net.TCPConn), m.cfg.DSCP, m.cfg.UserTimeout) == nil { // "tcp" always yields a TCPConn
			return c, nil
		}
		if err := c.Close(); err != nil {
			return nil, fmt.Errorf("close a connection that could not be tuned: %w", err)
		}
	}
}

// Addr returns the first address.
func (m *listener) Addr() net.Addr { return m.tcp[0].Addr() }

// Close closes all sockets and waits for the goroutines to exit.
func (m *listener) Close() (err error) {
	m.once.Do(func() {
		close(m.closed)
		err = m.closeAll()
		m.wg.Wait()
	})
	return err
}

func (m *listener) closeAll() error {
	var errs []error
	for _, l := range m.tcp {
		errs = append(errs, l.Close())
	}
	for _, e := range m.echo {
		errs = append(errs, e.conn.Close())
	}
	return errors.Join(errs...)
}
