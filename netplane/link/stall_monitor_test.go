package link

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// quiet waits until the stall monitor sleeps.
func quiet(t *testing.T) {
	t.Helper()
	for end := time.Now().Add(10 * time.Second); !monitor.sleeping.Load(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the guard still looks at connections on which nothing is under way")
		}
	}
}

// deaf makes the kernel drop a socket's incoming packets, like a broken path.
func deaf(t *testing.T, c net.Conn) {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	none := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}}
	if err := control(raw, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &none[0]})
	}); errors.Is(err, unix.EPERM) {
		testenv.Missing(t, "the privilege to attach a filter to a TCP socket")
	} else if err != nil {
		t.Fatal(err)
	}
}

// A connection that has been idle is monitored like any other, through either write path.
func TestStallMonitorDetectsFailureAfterIdle(t *testing.T) {
	for name, write := range map[string]func(c *Conn) error{
		"Write": func(c *Conn) error { _, err := c.Write([]byte("x")); return err },
		"socket": func(c *Conn) error {
			raw, err := c.SyscallConn()
			if err != nil {
				return err
			}
			return raw.Write(func(fd uintptr) bool {
				_, err = unix.Write(int(fd), []byte("x"))
				return true
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			nc, err := Dialer{}.Dial(context.Background(), l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			peer, err := acceptFrom(l, nc)
			if err != nil {
				t.Fatal(err)
			}
			defer peer.Close()
			if err := write(nc.(*Conn)); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(peer, make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			quiet(t)
			deaf(t, peer)
			if err := write(nc.(*Conn)); err != nil {
				t.Fatal(err)
			}
			if err := nc.SetReadDeadline(time.Now().Add(UserTimeoutMs * time.Millisecond * 10)); err != nil {
				t.Fatal(err)
			}
			if _, err := nc.Read(make([]byte, 1)); status.Of(err) != status.Timeout || nc.(*Conn).why.Load() == nil {
				t.Fatalf("got %v, want the guard's reason", err)
			}
		})
	}
}
