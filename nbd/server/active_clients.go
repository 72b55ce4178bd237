// This file finds out which clients are using an export.

package server

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
)

const (
	pollInterval = 20 * time.Millisecond // polling interval of Using
	confirmPolls = 8                     // polls that a client must stay connected, to rule out a final request
)

// Using returns clients that have one of the exports open that want selects. A client may be about to
// disconnect, so it waits up to Config.Linger, unless one keeps sending requests.
func (s *Server) Using(ctx context.Context, want func(export string) bool) (users []string) {
	begun := s.now()
	looks := map[*conn]int{} // polls of each client that was active since begun
	for {
		open := s.pick(func(c *conn) bool { return c.open && !c.dropped && !c.finished.Load() && want(c.name) })
		over := s.now()-begun >= s.cfg.Linger || ctx.Err() != nil
		for _, c := range open {
			c.mu.Lock()
			if c.active > begun {
				looks[c]++
			}
			c.mu.Unlock()
			if over || looks[c] >= confirmPolls {
				users = append(users, c.client())
			}
		}
		if len(users) > 0 || len(open) == 0 {
			slices.Sort(users)
			return slices.Compact(users)
		}
		_ = linux.Sleep(ctx, pollInterval) // the end of ctx is handled above
	}
}

// client describes the peer in a way that lets an administrator find it.
func (c *conn) client() string {
	c.s.mu.Lock()
	nc := underTLS(c.nc)
	c.s.mu.Unlock()
	if _, ok := nc.(syscall.Conn); ok && !c.tcp {
		return process(credentials(nc))
	}
	if len(c.who.Names) > 0 {
		return fmt.Sprintf("%s (certificate name %s)", c.addr, c.who.Names[0])
	}
	return c.addr
}

// credentials returns those of the process at the other end of a unix socket. The PID is 0 if it is unknown.
func credentials(nc net.Conn) (cred unix.Ucred) {
	u, ok := nc.(syscall.Conn)
	if !ok {
		return cred
	}
	if rc, err := u.SyscallConn(); err == nil {
		_ = rc.Control(func(fd uintptr) { // fails if the connection is closed
			if got, err := unix.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				cred = *got
			}
		})
	}
	return cred
}

// process describes a local process.
func process(cred unix.Ucred) string {
	if cred.Pid == 0 {
		return "a local process"
	}
	name := "a program"
	if line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", cred.Pid)); err == nil {
		if arg, _, _ := bytes.Cut(line, []byte{0}); len(arg) > 0 {
			name = strings.ToValidUTF8(filepath.Base(string(arg)), "?")
		}
	}
	return fmt.Sprintf("%s (process %d)", name, cred.Pid)
}
