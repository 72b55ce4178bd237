package testkit

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
)

// holdPorts keeps the ports of a cluster reserved until the test ends, so that no other cluster
// takes one while this one is stopped. It binds them on an unused loopback address, which is enough
// for local.FreePorts to skip them.
func holdPorts(t *testing.T, dir string) {
	t.Helper()
	l, err := local.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	var addrs []string
	for _, m := range l.Meta {
		addrs = append(addrs, m.API, m.Raft, m.HTTP)
	}
	for _, h := range l.Hosts {
		addrs = append(addrs, h.Data, h.Control, h.Guard)
	}
	for _, addr := range addrs {
		if addr == "" { // an optional listener
			continue
		}
		a, err := netip.ParseAddrPort(addr)
		if err != nil {
			t.Fatal(err)
		}
		fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = syscall.Close(fd) }) // it carries no data
		err = errors.Join(syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1),
			syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 254}, Port: int(a.Port())}))
		if err != nil {
			t.Fatalf("reserving the port of %s: %v", addr, err)
		}
	}
}
