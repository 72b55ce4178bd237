package server_test

import (
	"net"
	"testing"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
)

// Network clients cannot use up the connections reserved for local VMs.
func TestConnectionLimitReservesLocalShare(t *testing.T) {
	s := serve(t, server.Config{Exports: exports{"v": newMemory(1 << 20)}, MaxConns: 4})
	for range 3 {
		rawTransmission(t, "tcp", s.tcp, "v")
	}
	gone(t, raw(t, "tcp", s.tcp))
	rawTransmission(t, "unix", s.sock, "v")
}

// The total memory of all connections is limited too. Beyond the limit each still gets one request,
// and an ended connection's share is released.
func TestTotalMemoryLimit(t *testing.T) {
	m := newMemory(8 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}, MaxAllBytes: 4 * piece, Unread: time.Hour})
	ask := func(requests int) net.Conn {
		nc, b := rawTransmission(t, "unix", s.sock, "v"), []byte(nil)
		for i := range requests {
			b = nbd.AppendRequest(b, nbd.Request{Type: nbd.CmdRead, Len: piece, Cookie: uint64(i)})
		}
		mustWrite(t, nc, b)
		return nc
	}
	m.hold()
	greedy := ask(10)
	waitFor(t, "the common budget to fill", func() bool { return m.kept() == 4 })
	other := ask(3)
	waitFor(t, "another one's first request", func() bool { return m.kept() == 5 })
	if _, held := s.Held(); held != 5*piece {
		t.Errorf("%d bytes are held", held)
	}
	must(t, greedy.Close())
	m.letGo()
	mustRead(t, other, make([]byte, 3*(16+piece))) // its other replies follow
	waitFor(t, "the first to end, and the other's last reply to count as sent", func() bool {
		_, held := s.Held()
		return s.Conns("v") == 1 && held == 0
	})
	m.hold()
	ask(10)
	waitFor(t, "the whole budget to be there again", func() bool { return m.kept() == 4 })
	m.letGo()
}
