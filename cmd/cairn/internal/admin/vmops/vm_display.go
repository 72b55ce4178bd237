// This file forwards a VM's display to a local port. VNC has no password there, so the user of each
// connection is checked.

package vmops

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// ShowDisplay describes where a VM's display is offered, and to whom.
type ShowDisplay struct {
	VM          string
	Listen      string
	AllowAnyone bool // otherwise only this process's user, and the one who has run it with sudo
}

// ShowDisplay listens for VNC viewers and connects each to a VM's display, until ctx ends.
func (s VMService) ShowDisplay(ctx context.Context, r ShowDisplay) error {
	vm, err := s.Get(ctx, r.VM)
	if err != nil {
		return err
	}
	if vm.Display == "" {
		return status.Errorf(status.Conflict, "VM %s has no display: add one with `cairn vm set %[1]s --display vnc` (effective at its next start), "+
			"or use the serial console with `cairn vm console %[1]s`", r.VM)
	}
	conn, err := s.Connect(ctx, r.VM, "display") // fail early if no viewer could connect
	if err != nil {
		return err
	}
	if err := conn.Close(); err != nil {
		return err
	}
	l, err := r.listen()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	s.Say("open vnc://%s in a VNC viewer; press Ctrl-C to stop", l.Addr())
	for {
		viewer, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return status.Errorf(status.Unavailable, "cannot accept further VNC viewers: %w", err)
		}
		if err := r.admit(viewer, displayUsers()); err != nil {
			s.Say("refused a viewer: %v", errors.Join(err, viewer.Close()))
			continue
		}
		go func() {
			if err := s.proxyDisplay(ctx, r.VM, viewer); err != nil && ctx.Err() == nil {
				s.Say("display of VM %s: %v", r.VM, err)
			}
		}()
	}
}

func (r ShowDisplay) listen() (net.Listener, error) {
	l, err := net.Listen("tcp", r.Listen)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot listen for VNC viewers: %w", err)
	}
	if !r.AllowAnyone && !l.Addr().(*net.TCPAddr).IP.IsLoopback() {
		return nil, errors.Join(status.Errorf(status.Invalid, "--listen %s would give the guest's screen and keyboard to the network, without a password: "+
			"listen on 127.0.0.1 and forward the port with ssh, or add --allow-anyone", r.Listen), l.Close())
	}
	return l, nil
}

// displayUsers returns the IDs of the users who count as the caller.
func displayUsers() []string {
	users := []string{strconv.Itoa(os.Geteuid())}
	if id := os.Getenv("SUDO_UID"); id != "" {
		users = append(users, id)
	}
	return users
}

// admit returns an error unless a viewer runs as one of the users.
func (r ShowDisplay) admit(viewer net.Conn, users []string) error {
	if r.AllowAnyone {
		return nil
	}
	user, err := localUser(viewer)
	if err == nil && !slices.Contains(users, user) {
		err = status.Errorf(status.Permission, "it runs as user %s, who has not run this command: run it as that user, or add --allow-anyone", user)
	}
	return err
}

// localUser returns the ID of the user who owns the other end of a TCP connection within this machine.
// Only an established socket counts, because the kernel lists a closed one as root's.
func localUser(c net.Conn) (string, error) {
	const established = "01"
	for range 3 { // a table that changes while it is read may lack a row
		for table, form := range map[string]func(net.IP) net.IP{"/proc/net/tcp": net.IP.To4, "/proc/net/tcp6": net.IP.To16} {
			text, err := os.ReadFile(table)
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				return "", fmt.Errorf("cannot find out its user: %w", err)
			}
			want := []string{tableAddr(c.RemoteAddr(), form), tableAddr(c.LocalAddr(), form), established}
			for line := range strings.Lines(string(text)) {
				if f := strings.Fields(line); len(f) > 9 && slices.Equal(f[1:4], want) && f[9] != "0" { // the inode
					return f[7], nil
				}
			}
		}
	}
	return "", status.Errorf(status.Permission, "no program of this machine is connected from %s", c.RemoteAddr())
}

// tableAddr formats an address as /proc/net/tcp does.
func tableAddr(a net.Addr, form func(net.IP) net.IP) (s string) {
	t := a.(*net.TCPAddr)
	for word := range slices.Chunk(form(t.IP), 4) {
		s += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(word))
	}
	return fmt.Sprintf("%s:%04X", s, t.Port)
}

// proxyDisplay copies data between a viewer and a VM's display until either disconnects.
func (s VMService) proxyDisplay(ctx context.Context, name string, viewer net.Conn) error {
	vm, err := s.Connect(ctx, name, "display")
	if err != nil {
		return errors.Join(err, viewer.Close())
	}
	done := make(chan struct{}, 2)
	for _, d := range [][2]io.ReadWriter{{vm, viewer}, {viewer, vm}} {
		go func() {
			_, _ = io.Copy(d[0], d[1]) // either side may disconnect at any time
			done <- struct{}{}
		}()
	}
	<-done
	err = errors.Join(viewer.Close(), vm.Close())
	<-done
	return err
}
