// This file identifies the process at the other end of a Unix socket.

package keyring

import (
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Process is the address of a local client: the process that connected, as the kernel reports it.
type Process struct {
	UID uint32
	PID int32 // 0 if it is in a PID namespace that this process cannot see
}

// Network implements net.Addr.
func (Process) Network() string { return "unix" }

// String implements net.Addr.
func (p Process) String() string { return fmt.Sprintf("uid=%d pid=%d", p.UID, p.PID) }

// PeerAddr returns the Process at the other end of a Unix socket, and otherwise the remote address.
func PeerAddr(c net.Conn) net.Addr {
	s, ok := c.(syscall.Conn)
	if !ok || c.LocalAddr().Network() != "unix" {
		return c.RemoteAddr()
	}
	addr := c.RemoteAddr()
	if raw, err := s.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // fails only if the connection is closed
			if cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				addr = Process{cred.Uid, cred.Pid}
			}
		})
	}
	return addr
}

// RemoteAddr implements net.Conn.
func (c *localConn) RemoteAddr() net.Addr { return PeerAddr(c.UnixConn) }

// AsLocal makes a Unix socket's clients local administrators, who are named after their user and whose
// address is their Process. The socket's mode decides who can connect.
func AsLocal(l net.Listener) net.Listener { return adminListener{l} }

type adminListener struct{ net.Listener }

// Accept implements net.Listener.
func (l adminListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if u, ok := c.(*net.UnixConn); ok {
		return &localConn{UnixConn: u, peer: Peer{Name: "local/" + caller(u), Role: "admin"}}, nil
	}
	return c, err
}
