package server_test

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

func write4k(cookie, block uint64) []byte {
	b := nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdWrite, Off: block * 4096, Len: 4096, Cookie: cookie})
	d := make([]byte, 4096)
	d[0] = byte(cookie)
	return append(b, d...)
}

// After Drop, accepted requests complete, later ones get ESHUTDOWN, and the connection then ends.
// Other exports are not affected.
func TestDropFinishesThenRefuses(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m, "other": newMemory(1 << 20)}})
	idle, busy, other := rawTransmission(t, "unix", s.sock, "v"), rawTransmission(t, "tcp", s.tcp, "v"), rawTransmission(t, "unix", s.sock, "other")
	m.hold()
	mustWrite(t, busy, write4k(1, 0))
	waitFor(t, "the write to arrive", func() bool { return m.kept() == 1 })
	s.Drop("v")
	gone(t, idle)
	mustWrite(t, busy, write4k(2, 1))
	if errno, cookie := simple(t, busy); errno != 108 || cookie != 2 {
		t.Errorf("a late write: error %d for %d", errno, cookie)
	}
	m.letGo()
	if errno, cookie := simple(t, busy); errno != 0 || cookie != 1 {
		t.Errorf("the write in flight: error %d for %d", errno, cookie)
	}
	gone(t, busy)
	if m.at(0, 1)[0] != 1 || m.at(4096, 1)[0] != 0 {
		t.Error("the volume does not hold exactly the write that was in flight")
	}
	mustWrite(t, other, write4k(3, 0))
	simple(t, other)
}

// A request that never completes does not keep its connection open.
func TestDropOfAHungVolumeEndsInTime(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}, Unread: 100 * time.Millisecond})
	nc := rawTransmission(t, "unix", s.sock, "v")
	m.hold()
	mustWrite(t, nc, write4k(1, 0))
	waitFor(t, "the write to arrive", func() bool { return m.kept() == 1 })
	s.Drop("v")
	gone(t, nc)
	m.letGo() // completes on a closed connection
	waitFor(t, "the connection to be forgotten", func() bool { return s.All() == 0 })
}

// Requests in flight complete. Unread ones are neither answered nor executed, so a reconnecting
// client may resend them.
func TestCloseDrains(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}})
	half := greeted(t, raw(t, "unix", s.sock))
	idle, busy := rawTransmission(t, "tcp", s.tcp, "v"), rawTransmission(t, "unix", s.sock, "v")
	m.hold()
	mustWrite(t, busy, write4k(1, 0))
	waitFor(t, "the write to arrive", func() bool { return m.kept() == 1 })
	done := make(chan error, 1)
	go func() { done <- s.Close(context.Background()) }()
	gone(t, idle)
	gone(t, half)
	waitFor(t, "the busy one to be told", func() bool { return s.Leaving() == s.All() })
	mustWrite(t, busy, write4k(2, 1))
	m.letGo()
	if errno, cookie := simple(t, busy); errno != 0 || cookie != 1 {
		t.Errorf("the write in flight: error %d for %d", errno, cookie)
	}
	if n, err := busy.Read(make([]byte, 16)); err == nil {
		t.Errorf("%d bytes more came", n)
	}
	must(t, <-done)
	if m.at(0, 1)[0] != 1 || m.at(4096, 1)[0] != 0 {
		t.Error("the volume does not hold exactly the write that was in flight")
	}
	if _, err := net.Dial("unix", s.sock); err == nil {
		t.Error("the socket still answers")
	}
}

func TestCloseGivesUpWithItsContext(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}})
	nc := rawTransmission(t, "unix", s.sock, "v")
	m.hold()
	mustWrite(t, nc, write4k(1, 0))
	waitFor(t, "the write to arrive", func() bool { return m.kept() == 1 })
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	if err := s.Close(ctx); !errors.Is(err, status.Timeout) {
		t.Errorf("Close: %v", err)
	}
	gone(t, nc)
	m.letGo()
}

// Requests that were in the socket while the process was paused are never executed, whether the
// reader or watchForPauses notices first.
func TestProcessPauseDiscardsRequests(t *testing.T) {
	for _, heartFirst := range []bool{false, true} {
		m := newMemory(1 << 20)
		s := serve(t, server.Config{Exports: exports{"v": m}, Unread: time.Hour})
		nc, idle := rawTransmission(t, "unix", s.sock, "v"), rawTransmission(t, "unix", s.sock, "v")
		mustWrite(t, nc, write4k(1, 0))
		simple(t, nc)
		s.StandStill(2 * time.Hour)
		if heartFirst {
			s.NoticePause()
		}
		mustWrite(t, nc, write4k(2, 0))
		gone(t, nc)
		s.NoticePause()
		mustWrite(t, idle, write4k(3, 0))
		gone(t, idle)
		if m.at(0, 1)[0] != 1 {
			t.Error("a write from before the standstill has landed")
		}
		again := rawTransmission(t, "unix", s.sock, "v")
		mustWrite(t, again, write4k(4, 0))
		if errno, _ := simple(t, again); errno != 0 || m.at(0, 1)[0] != 4 {
			t.Errorf("a new connection: error %d", errno)
		}
	}
}

// If a volume does not accept a batch within Unread, the connection ends, and requests sent
// meanwhile are not executed.
func TestUnreadTimeoutEndsConnection(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}, Unread: 200 * time.Millisecond})
	nc := rawTransmission(t, "unix", s.sock, "v")
	block := make(chan struct{})
	m.mu.Lock()
	m.blocked = block
	m.mu.Unlock()
	mustWrite(t, nc, write4k(1, 0))
	mustWrite(t, nc, write4k(2, 1))
	waitFor(t, "Unread to pass", after(400*time.Millisecond))
	mustWrite(t, nc, write4k(3, 2))
	m.mu.Lock()
	m.blocked = nil
	m.mu.Unlock()
	close(block)
	if _, err := io.ReadAll(nc); isTimeout(err) {
		t.Fatal("the connection was not closed")
	}
	if m.at(2*4096, 1)[0] != 0 {
		t.Error("a write that lay unread has landed")
	}
	waitFor(t, "the connection to end", func() bool { return s.All() == 0 })
}

// Requests beyond a connection's limit wait in the socket, not in memory.
func TestRequestLimit(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}, MaxRequests: 8})
	nc := rawTransmission(t, "unix", s.sock, "v")
	m.hold()
	for i := range uint64(20) {
		mustWrite(t, nc, write4k(i, i))
	}
	waitFor(t, "eight to arrive", func() bool { return m.kept() == 8 })
	if requests, _ := s.Held(); requests != 8 {
		t.Errorf("%d requests are held", requests)
	}
	m.letGo()
	seen := map[uint64]bool{}
	for range 20 {
		errno, cookie := simple(t, nc)
		if errno != 0 || seen[cookie] {
			t.Fatalf("error %d for %d", errno, cookie)
		}
		seen[cookie] = true
	}
}

// A preallocation of any length is one operation, and leaves the connection's budget to other requests.
func TestProvisioningOf4GiB(t *testing.T) {
	m := newMemory(0)
	m.hold()
	s := serve(t, server.Config{Exports: sized{m, 8 << 30}})
	nc := rawTransmission(t, "unix", s.sock, "v")
	mustWrite(t, nc, nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdWriteZeroes, Flags: nbd.CmdNoHole, Off: 4097, Len: 1<<32 - 1, Cookie: 3}))
	mustWrite(t, nc, write4k(4, 0))
	waitFor(t, "both requests", func() bool { return m.kept() == 2 })
	m.mu.Lock()
	if op := m.keptBack[0]; op.Kind != volume.OpZero || !op.Allocate || op.Off != 4097 || op.Len != 1<<32-1 {
		t.Errorf("the volume got %+v", op)
	}
	m.refuse = status.NoSpace
	m.mu.Unlock()
	m.letGo()
}

// sized exports a volume as if it had another size.
type sized struct {
	*memory
	size uint64
}

func (v sized) Size() uint64                       { return v.size }
func (v sized) List() []string                     { return nil }
func (v sized) Open(string) (volume.Target, error) { return v, nil }

// Nothing would ever remove them, and a later export of that name would inherit them.
func TestDropKeepsNoCountersOfItsConnections(t *testing.T) {
	s := serve(t, server.Config{Exports: exports{"v": newMemory(1 << 20)}})
	nc := rawTransmission(t, "unix", s.sock, "v")
	mustWrite(t, nc, write4k(1, 0))
	simple(t, nc)
	s.Drop("v")
	gone(t, nc)
	waitFor(t, "the connection to be forgotten", func() bool { return s.All() == 0 })
	for class, op := range s.Stats("v").Ops {
		if op.Done > 0 {
			t.Errorf("the dropped export still counts %d requests of class %d", op.Done, class)
		}
	}
}
