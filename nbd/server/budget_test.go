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
		before, after, close bool // another connection is opened before or after the wait; the client leaves
		lands                bool
	}{
		{name: "only connection", network: "unix", lands: true},
		{name: "only connection over TCP", network: "tcp", lands: true},
		{name: "one of two", network: "unix", before: true, lands: true},
		{name: "one of two over TCP", network: "tcp", before: true},
		{name: "reconnected", network: "unix", after: true},
		{name: "reconnected over TCP", network: "tcp", after: true},
		{name: "closed", network: "unix", close: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMemory(1 << 20)
			s := serve(t, server.Config{Exports: exports{"v": m}, MaxRequests: 1, Unread: time.Hour})
			addr, others := map[string]string{"unix": s.sock, "tcp": s.tcp}[c.network], 0
			another := func(wanted bool) {
				if wanted {
					rawTransmission(t, c.network, addr, "v")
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

func TestConnectionsOfAnExportShareOneOverdraft(t *testing.T) {
	m, other := newMemory(nbd.MaxPayload), newMemory(nbd.MaxPayload)
	s := serve(t, server.Config{Exports: exports{"v": m, "other": other}, MaxAllBytes: 1, Unread: time.Hour})
	read := func(export string, n uint32) net.Conn {
		nc := rawTransmission(t, "unix", s.sock, export)
		mustWrite(t, nc, nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdRead, Len: n}))
		return nc
	}
	m.hold()
	first, second := read("v", nbd.MaxPayload), read("v", nbd.MaxPayload)
	waitFor(t, "the overdraft to be used", func() bool { return m.kept() == 2 })
	third := read("v", 1<<20)
	waitFor(t, "the third request", func() bool { return m.kept()+s.Waiting() == 3 })
	if m.kept() != 2 {
		t.Fatal("each connection has a large request beyond the limit")
	}
	simple(t, read("other", 1<<20))
	read("v", 4096)
	waitFor(t, "a small request to pass", func() bool { return m.kept() == 3 })
	must(t, first.Close())
	must(t, second.Close())
	m.letGo()
	simple(t, third)
}
