// This file keeps a socket open across repairs of a node that could not open it again.

package metanode

import (
	"errors"
	"net"
	"sync"
	"time"
)

// keptSocket is a listener that stays open until the process ends.
type keptSocket struct {
	addr  net.Addr
	conns chan net.Conn
}

// acceptPause follows a failed accept, as when the process has no free descriptor.
const acceptPause = 50 * time.Millisecond

func keepSocket(l net.Listener) *keptSocket {
	s := &keptSocket{l.Addr(), make(chan net.Conn)}
	go func() {
		for {
			switch c, err := l.Accept(); {
			case err == nil:
				s.conns <- c
			case errors.Is(err, net.ErrClosed):
				return
			default:
				time.Sleep(acceptPause)
			}
		}
	}()
	return s
}

// listen returns a listener whose Close leaves the socket open.
func (s *keptSocket) listen() net.Listener {
	return &keptListener{keptSocket: s, closed: make(chan struct{})}
}

type keptListener struct {
	*keptSocket
	once   sync.Once
	closed chan struct{}
}

// Accept implements net.Listener.
func (l *keptListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *keptListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr implements net.Listener.
func (l *keptListener) Addr() net.Addr { return l.addr }
