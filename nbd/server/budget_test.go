package server_test

import (
	"net"
	"testing"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
)

// A busy volume leaves a write unread for longer than Config.Unread. It is performed unless the client may
// have sent it again.
func TestLateWrite(t *testing.T) {
	for _, c := range []struct {
		name, network        string
		before, after, close bool   // another connection is opened before or after the wait; the client leaves
		otherWrites          uint64 // the other connection then writes at this offset, unless it is 0
		lands                bool
	}{
		{name: "only connection", network: "unix", lands: true},
		{name: "only connection over TCP", network: "tcp", lands: true},
		{name: "one of two", network: "unix", before: true, lands: true},
		{name: "one of two over TCP", network: "tcp", before: true, otherWrites: 1 << 20, lands: true},
		{name: "overtaken over TCP", network: "tcp", before: true, otherWrites: 8192},
		{name: "reconnected", network: "unix", after: true},
		{name: "reconnected over TCP", network: "tcp", after: true},
		{name: "closed", network: "unix", close: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMemory(2 << 20)
			s := serve(t, server.Config{Exports: exports{"v": m}, MaxRequests: 1, Unread: time.Hour})
			addr, others := map[string]string{"unix": s.sock, "tcp": s.tcp}[c.network], 0
			var other net.Conn
			another := func(wanted bool) {
				if wanted {
					other = rawTransmission(t, c.network, addr, "v")
					others++
				}
			}
			another(c.before)
			nc := rawTransmission(t, c.network, addr, "v")
			m.hold()
			mustWrite(t, nc, append(write4k(1, 0), write4k(2, 1)...))
			waitFor(t, "the second write to wait", func() bool { return s.Waiting() == 1 })
			s.OutwaitUnread()
			if another(c.after); c.close {
				must(t, nc.Close())
			}
			if c.otherWrites > 0 {
				mustWrite(t, other, append(nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdWrite, Off: c.otherWrites, Len: 1}), 1))
				waitFor(t, "the other write", func() bool { return m.kept() == 2 })
			}
			m.letGo()
			if c.lands {
				simple(t, nc)
				simple(t, nc)
			} else {
				waitFor(t, "the connection to end", func() bool { return s.Conns("v") == others })
			}
			if landed := m.at(4096, 1)[0] != 0; landed != c.lands {
				t.Errorf("the write has landed: %v", landed)
			}
		})
	}
}

// An empty socket proves nothing over TCP: more of the requests that the client has given up may still arrive.
func TestLateWriteThatArrivesAfterAPause(t *testing.T) {
	m := newMemory(2 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}, MaxRequests: 1, Unread: time.Hour})
	other, nc := rawTransmission(t, "tcp", s.tcp, "v"), rawTransmission(t, "tcp", s.tcp, "v")
	write := func(value byte) []byte {
		return append(nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdWrite, Off: 1 << 20, Len: 1}), value)
	}
	m.hold()
	mustWrite(t, nc, append(write4k(1, 0), write4k(2, 1)...))
	waitFor(t, "the second write to wait", func() bool { return s.Waiting() == 1 })
	s.OutwaitUnread()
	mustWrite(t, other, write(2))
	waitFor(t, "the other write", func() bool { return m.kept() == 2 })
	m.letGo()
	simple(t, nc)
	simple(t, nc)
	mustWrite(t, nc, write(1))
	waitFor(t, "the older write", func() bool { return s.Conns("v") == 1 || m.at(1<<20, 1)[0] == 1 })
	if m.at(1<<20, 1)[0] != 2 {
		t.Error("it has overwritten the newer one")
	}
}
