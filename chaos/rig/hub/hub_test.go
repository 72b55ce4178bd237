package hub

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

const testWait = 20 * time.Second

// rig creates two nodes, with an echo server on a 127.0.0.1 port of the second.
func rig(t *testing.T) (h *Hub, addr string) {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, "nft")
	h, err := New([]string{"a", "b"}, 1)
	if errors.Is(err, os.ErrPermission) || errors.Is(err, status.Permission) {
		testenv.Missing(t, "network namespaces and TUN devices (%v)", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	})
	var l net.Listener
	if err := h.In("b", func() (err error) { l, err = net.Listen("tcp", "127.0.0.1:0"); return err }); err != nil {
		t.Fatal(err)
	}
	go func() { // echoes until it is closed
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(c, c); _ = c.Close() }()
		}
	}()
	t.Cleanup(func() { _ = l.Close() })
	if err := h.Route(map[string][]netip.AddrPort{"b": {netip.MustParseAddrPort(l.Addr().String())}}); err != nil {
		t.Fatal(err)
	}
	return h, l.Addr().String()
}

func (h *Hub) dial(t *testing.T, from, addr string) net.Conn {
	t.Helper()
	var c net.Conn
	if err := h.In(from, func() (err error) { c, err = net.DialTimeout("tcp", addr, testWait); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// echo sends n bytes and waits for them. It returns the errors of both calls, because the kernel
// reports a reset only to the first: a read after the failed write sees EOF.
func echo(c net.Conn, n int, most time.Duration) error {
	if err := c.SetDeadline(time.Now().Add(most)); err != nil {
		return err
	}
	written := make(chan error)
	go func() { _, err := c.Write(make([]byte, n)); written <- err }()
	_, err := io.ReadFull(c, make([]byte, n))
	return errors.Join(err, <-written)
}

// A 127.0.0.1 port is reachable from its own node and from others, and each path fault works until
// it is undone.
func TestPathFaults(t *testing.T) {
	h, addr := rig(t)
	for _, from := range h.Names() {
		if err := echo(h.dial(t, from, addr), 200_000, testWait); err != nil {
			t.Fatalf("from %s: %v", from, err)
		}
	}
	c := h.dial(t, "a", addr)
	for name, f := range map[string]func(*Way){
		"cut":    func(w *Way) { w.Cut = true },
		"lost":   func(w *Way) { w.Lost = 1 },
		"narrow": func(w *Way) { w.MaxBytes = 1000 },
		"late":   func(w *Way) { w.Late = time.Minute },
	} {
		undo := h.Change("a", "b", f)
		if err := echo(c, 8000, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: %v", name, err)
		}
		undo()
		c = h.dial(t, "a", addr)
		if err := echo(c, 8000, testWait); err != nil {
			t.Errorf("%s, undone: %v", name, err)
		}
	}
	undo := h.Change("a", "b", func(w *Way) { w.Reset = true })
	if err := echo(c, 100, testWait); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("reset: %v", err)
	}
	undo()
	if err := echo(h.dial(t, "a", addr), 100, testWait); err != nil {
		t.Error(err)
	}
}
