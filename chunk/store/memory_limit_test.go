package store

import (
	"testing"
	"unsafe"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestDirectoryEntrySize(t *testing.T) {
	if size := unsafe.Sizeof(page{}) + unsafe.Sizeof(&page{}); size > directoryEntryBytes {
		t.Errorf("a page takes %d bytes: update directoryEntryBytes and the sizing page", size)
	}
}

func TestMemoryLimitRefusesOnlyNewBlocks(t *testing.T) {
	const pages = 20
	p := newPaged(t, 1<<20, 1<<20)
	for n := range ids.Block(pages - 1) {
		p.write(1, n*pageBlocks, 1, 1)
	}
	p.checkpoint()
	p.kill()
	p.s.LimitMemory(4*pageBytes, pages*directoryEntryBytes)
	p.step(3)
	if u := p.s.Usage(); u.IndexBytes > 4*pageBytes || u.RoomBytes != pageBlocks*blockBytes || !u.RoomByMemory {
		t.Fatalf("with one page left: %+v", u)
	}
	p.write(2, 0, 1, 2)
	if r := ask(p.s, put(3, 0, 1, 1, 1)); r.Status != status.NoSpace || p.s.room() != wire.RoomInPlace {
		t.Fatalf("a new block: %v", r.Err())
	}
	p.write(2, 0, 1, 3)
	p.holds(2, 0, 1, 3)
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 1}))
	p.step(3)
	p.write(3, 0, 1, 4)
}
