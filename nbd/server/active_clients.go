// This file finds out which clients are actively using an export.

package server

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/linux"
)

const (
	pollInterval = 20 * time.Millisecond // polling interval of Using
	confirmPolls = 8                     // polls that a client must stay connected, to rule out a final request
)

// Using watches the clients of the exports that want selects, and returns those that are active:
// they send a request or receive a reply before they have been idle for Config.Quiet. It does not
// wait for a client that has already been idle for that long.
func (s *Server) Using(ctx context.Context, want func(export string) bool) (users []string) {
	begun := s.now()
	looks := map[*conn]int{} // polls of each client that was active since begun
	for {
		waiting := false
		for _, c := range s.pick(func(c *conn) bool { return c.open && want(c.name) }) {
			c.mu.Lock()
			at := c.active
			c.mu.Unlock()
			switch {
			case at > begun:
				if looks[c]++; looks[c] >= confirmPolls {
					users = append(users, c.client())
				}
				waiting = true
			case at > 0 && s.now()-at < s.cfg.Quiet:
				waiting = true
			}
		}
		if len(users) > 0 || !waiting {
			return users
		}
		if linux.Sleep(ctx, pollInterval) != nil {
			return nil
		}
	}
}

// client describes the peer in a way that lets an administrator find it.
func (c *conn) client() string {
	c.s.mu.Lock()
	nc := underTLS(c.nc)
	c.s.mu.Unlock()
	if u, ok := nc.(syscall.Conn); ok && !c.tcp {
		return process(u)
	}
	if len(c.who.Names) > 0 {
		return fmt.Sprintf("%s (certificate name %s)", c.addr, c.who.Names[0])
	}
	return c.addr
}

// process describes the process at the other end of a unix socket.
func process(u syscall.Conn) string {
	var cred *unix.Ucred
	rc, err := u.SyscallConn()
	if err == nil {
		cerr := rc.Control(func(fd uintptr) { cred, err = unix.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, unix.SO_PEERCRED) })
		if cerr != nil {
			err = cerr
		}
	}
	if err != nil || cred.Pid == 0 {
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
