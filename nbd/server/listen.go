// This file creates TCP and Unix listeners.

package server

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// A TCP connection to an unreachable client must die before the client resends its requests on
// another one (see Config.Unread). Data that the old socket delivers after the network recovers is
// then discarded. Keep-alive covers an idle connection, and TCP_USER_TIMEOUT one with replies in
// transit.
const (
	aliveIdle     = 3 * time.Second
	aliveInterval = time.Second
	aliveCount    = 4
	userTimeout   = aliveIdle + aliveCount*aliveInterval
)

// ListenTCP listens on host:port; a port of 0 lets the kernel choose.
func ListenTCP(addr string) (net.Listener, error) {
	lc := net.ListenConfig{
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: aliveIdle, Interval: aliveInterval, Count: aliveCount},
		Control: func(_, _ string, rc syscall.RawConn) error {
			var serr error
			err := rc.Control(func(fd uintptr) { // accepted connections inherit it
				serr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
			})
			return errors.Join(err, serr)
		},
	}
	l, err := lc.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot listen for NBD clients on %s: %w", addr, err)
	}
	return l, nil
}

const (
	lockPatience = 3 * time.Second
	lockPoll     = 2 * time.Millisecond
)

// maxSocketPath is the longest path that fits into a sockaddr_un with its terminating zero.
const maxSocketPath = 107

// Socket specifies the path and permissions of a unix socket.
type Socket struct {
	Path string
	Mode fs.FileMode // permission bits; 0 selects 0660
	UID  int         // owner; 0 keeps the process's
	GID  int         // group; 0 keeps the process's
}

// ListenUnix listens on a unix socket. A stale socket file is replaced. If a live server is
// listening on it, or the path is not a socket, ListenUnix returns status.Exists. Closing the
// listener removes the file.
func ListenUnix(s Socket) (net.Listener, error) {
	if len(s.Path) > maxSocketPath {
		return nil, status.Errorf(status.Invalid, "the socket path %q has %d bytes, but the maximum for a unix socket is %d: choose a shorter directory", s.Path, len(s.Path), maxSocketPath)
	}
	s.Mode = cmp.Or(s.Mode, 0o660)
	unlock, err := lockDir(filepath.Dir(s.Path))
	if err != nil {
		return nil, err
	}
	l, err := s.listen()
	if uerr := unlock(); uerr != nil && err == nil {
		return nil, errors.Join(uerr, l.Close())
	}
	return l, err
}

func (s Socket) listen() (net.Listener, error) {
	if err := s.clear(); err != nil {
		return nil, err
	}
	// Set the mode before bind, so that no client can connect between bind and chmod.
	lc := net.ListenConfig{Control: func(_, _ string, rc syscall.RawConn) error {
		var cerr error
		if err := rc.Control(func(fd uintptr) { cerr = unix.Fchmod(int(fd), uint32(s.Mode.Perm())) }); err != nil {
			return err
		}
		return cerr
	}}
	l, err := lc.Listen(context.Background(), "unix", s.Path)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, status.Errorf(status.Exists, "the socket %s is in use: another server has just taken it", s.Path)
	}
	if err != nil {
		return nil, status.Errorf(status.IO, "cannot listen on the socket %s: %w", s.Path, err)
	}
	if err := s.Permit(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// Permit sets the mode and owner of an existing socket, which may have been inherited. Fields that
// are 0 are left unchanged.
func (s Socket) Permit() error {
	var err error
	if s.Mode != 0 {
		err = os.Chmod(s.Path, s.Mode.Perm())
	}
	if err == nil && (s.UID > 0 || s.GID > 0) {
		err = os.Lchown(s.Path, orKeep(s.UID), orKeep(s.GID))
	}
	if err != nil {
		return status.Errorf(status.Permission, "cannot set mode and owner of the socket %s: %w", s.Path, err)
	}
	return nil
}

// orKeep converts an ID for chown(2), where -1 means unchanged.
func orKeep(id int) int {
	if id <= 0 {
		return -1
	}
	return id
}

// clear removes a stale socket file.
func (s Socket) clear() error {
	fi, err := os.Lstat(s.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return status.Errorf(status.IO, "cannot inspect the socket %s: %w", s.Path, err)
	case fi.Mode()&fs.ModeSocket == 0:
		return status.Errorf(status.Exists, "%s exists and is not a socket: remove it or choose another path", s.Path)
	}
	c, err := net.Dial("unix", s.Path)
	switch {
	case err == nil:
		return errors.Join(status.Errorf(status.Exists, "the socket %s is in use: another server is listening on it; stop that server or choose another path", s.Path), c.Close())
	case !errors.Is(err, syscall.ECONNREFUSED):
		return status.Errorf(status.Exists, "the socket %s exists, but cannot be probed: %w", s.Path, err)
	}
	if err := os.Remove(s.Path); err != nil {
		return status.Errorf(status.IO, "cannot remove the stale socket %s: %w", s.Path, err)
	}
	return nil
}

// lockDir locks a directory while a socket file is checked and replaced, so that two servers that
// both find it stale do not both take it.
func lockDir(dir string) (unlock func() error, err error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, status.Errorf(status.NotFound, "cannot open the socket's directory: %w", err)
	}
	// Poll instead of blocking, because this process itself may hold the lock permanently.
	for end := time.Now().Add(lockPatience); ; time.Sleep(lockPoll) {
		err = linux.Lock(d, unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, syscall.EWOULDBLOCK) || time.Now().After(end) {
			break
		}
	}
	if err != nil {
		return nil, errors.Join(status.Errorf(status.Unavailable, "the directory %s is locked by another process, so its sockets cannot be checked: %w", dir, err), d.Close())
	}
	return d.Close, nil // closing the descriptor releases the lock
}
