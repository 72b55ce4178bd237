package server_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

const piece = 256 << 10

// withoutBudget serves a volume as "v" on a server whose memory is always used up.
func withoutBudget(t *testing.T, v volume.Target) *running {
	return serve(t, server.Config{Exports: exports{"v": v}, MaxAllBytes: 1, Unread: time.Hour})
}

// badAt fails the operations that cover one byte.
type badAt struct {
	*memory
	off uint64
}

func (b badAt) Submit(ops []*volume.Op) {
	for _, op := range ops {
		if op.Off <= b.off && b.off < op.Off+op.Len {
			complete([]volume.Done{{Op: op, Status: status.IO}})
		} else {
			b.memory.Submit([]*volume.Op{op})
		}
	}
}

func TestStalledVolumesTakeOnePieceEachBeyondTheLimit(t *testing.T) {
	const volumes = 8
	m, all := newMemory(nbd.MaxPayload), exports{"other": newMemory(nbd.MaxPayload)}
	for i := range volumes {
		all[fmt.Sprint(i)] = m
	}
	s := serve(t, server.Config{Exports: all, MaxAllBytes: 1, Unread: time.Hour})
	read := func(export string) net.Conn {
		nc := rawTransmission(t, "unix", s.sock, export)
		mustWrite(t, nc, nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdRead, Len: nbd.MaxPayload}))
		return nc
	}
	m.hold()
	defer m.letGo()
	for i := range volumes {
		read(fmt.Sprint(i))
	}
	waitFor(t, "all reads to start", func() bool { return m.kept() == volumes })
	if _, held := s.Held(); held != volumes*piece {
		t.Errorf("%d bytes are held", held)
	}
	other := read("other")
	simple(t, other)
	mustRead(t, other, make([]byte, nbd.MaxPayload))
}

func TestPiecesCarryTheWholeRequest(t *testing.T) {
	const off = 100_000
	m, want := newMemory(4<<20), random(3*piece+5, 1)
	m.record = true
	s := withoutBudget(t, m)
	read := nbd.Request{Type: nbd.CmdRead, Off: off, Len: uint32(len(want)), Cookie: 2}

	nc := rawTransmission(t, "unix", s.sock, "v")
	b := append(nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdWrite, Flags: nbd.CmdFUA, Off: off, Len: read.Len, Cookie: 1}), want...)
	b = nbd.AppendRequest(nbd.AppendRequest(b, read), nbd.Request{Type: nbd.CmdCache, Len: 1 << 20, Cookie: 3})
	mustWrite(t, nc, b)
	for cookie := uint64(1); cookie <= 3; cookie++ {
		if errno, got := simple(t, nc); errno != 0 || got != cookie {
			t.Fatalf("reply %d: error %d, cookie %d", cookie, errno, got)
		}
		if cookie == read.Cookie && !bytes.Equal(mustRead(t, nc, make([]byte, len(want))), want) {
			t.Error("a simple reply has other data")
		}
	}
	m.mu.Lock()
	ops := m.ops
	m.mu.Unlock()
	for _, op := range ops {
		if end := op.Off + op.Len; op.Len > piece || end%piece != 0 && end != off+uint64(len(want)) || op.FUA != (op.Kind == volume.OpWrite) {
			t.Errorf("piece: %+v", op)
		}
	}

	got := make([]byte, len(want))
	if _, err := dial(t, s.uri("v"), nil).ReadAt(got, off); err != nil || !bytes.Equal(got, want) {
		t.Errorf("structured replies have other data: %v", err)
	}

	nc = greeted(t, raw(t, "unix", s.sock))
	wantReply(t, nc, nbd.OptStructured, nil, nbd.RepAck)
	wantReply(t, nc, nbd.OptGo, nbd.AppendInfoRequest(nil, "v"), nbd.RepAck)
	read.Flags = nbd.CmdDF
	mustWrite(t, nc, nbd.AppendRequest(nil, read))
	ch, err := nbd.ParseChunk(mustRead(t, nc, make([]byte, nbd.StructuredSize)))
	must(t, err)
	if payload := mustRead(t, nc, make([]byte, ch.Len)); !ch.Done || be.Uint64(payload) != off || !bytes.Equal(payload[8:], want) {
		t.Errorf("with DF: %+v", ch)
	}
}

func TestFailedPieceFailsItsRequest(t *testing.T) {
	for _, bad := range []uint64{0, piece, 4*piece - 1} {
		t.Run(fmt.Sprint(bad), func(t *testing.T) {
			s, b := withoutBudget(t, badAt{newMemory(4 << 20), bad}), make([]byte, 4*piece)
			c := dial(t, s.uri("v"), nil)
			if _, err := c.WriteAt(b, 0); !errors.Is(err, status.IO) {
				t.Errorf("write: %v", err)
			}
			if _, err := c.ReadAt(b, 0); !errors.Is(err, status.IO) {
				t.Errorf("read: %v", err)
			}
			if _, err := c.ReadAt(b, 4*piece); err != nil {
				t.Errorf("the next read: %v", err)
			}

			nc := rawTransmission(t, "unix", s.sock, "v")
			mustWrite(t, nc, nbd.AppendRequest(nil, nbd.Request{Type: nbd.CmdRead, Len: 4 * piece}))
			if errno, _ := simple(t, nc); bad == 0 != (errno != 0) {
				t.Errorf("a simple reply has error %d", errno)
			} else if errno == 0 { // it cannot report the error any more
				gone(t, nc)
			}
		})
	}
}
