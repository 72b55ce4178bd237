package store

import (
	"runtime"
	"testing"
	"unsafe"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The sizes that are accounted are at least the real ones.
func TestIndexSizes(t *testing.T) {
	for what, c := range map[string]struct{ size, accounted uintptr }{
		"directoryEntryBytes": {unsafe.Sizeof(summary{}) + unsafe.Sizeof(blockSet{}) + unsafe.Sizeof(region{})/regionPages + pageBlocks/8, directoryEntryBytes},
		"pageStructBytes":     {unsafe.Sizeof(page{}) + unsafe.Sizeof(&page{}), pageStructBytes},
		"extentsBytes":        {unsafe.Sizeof(extents{}), extentsBytes},
		"deltaBytes":          {unsafe.Sizeof(delta{}), deltaBytes},
	} {
		if c.size > c.accounted {
			t.Errorf("%s is %d, but the size is %d: update it and the sizing page", what, c.accounted, c.size)
		}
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
	p.s.LimitMemory(4*pageBytes, 2*chunkPages*directoryEntryBytes)
	p.step(3)
	if u := p.s.Usage(); u.IndexBytes > 4*pageBytes || u.DirectoryBytes != chunkPages*directoryEntryBytes {
		t.Fatalf("with one chunk left: %+v", u)
	}
	p.write(2, 0, 1, 2)
	p.s.Usage() // as the host does every second
	if r := ask(p.s, put(3, 0, 1, 1, 1)); r.Status != status.NoSpace || p.s.room() != wire.RoomInPlace {
		t.Fatalf("a new block: %v", r.Err())
	}
	if u := p.s.Usage(); u.RoomBytes != 0 || !u.RoomByMemory {
		t.Fatalf("at the limit: %+v", u)
	}
	p.write(2, 0, 1, 3)
	p.holds(2, 0, 1, 3)
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 1}))
	p.step(3)
	p.s.Usage()
	p.write(3, 0, 1, 4)
}

// A trim is never refused, and creates the pages of a chunk that had only one.
func TestTrimsStayWithinTheMemoryLimit(t *testing.T) {
	const limit = 3 * chunkPages * directoryEntryBytes
	s := open(t, formatMem(t), testBoot)
	s.LimitMemory(1<<20, limit)
	var chunks ids.ChunkID
	for chunks < 10 && s.Usage().RoomBytes > 0 {
		chunks++
		mustOK(t, ask(s, put(chunks, 0, 1, 1, 1)))
	}
	for c := range chunks {
		trim := put(c+1, 0, 1, 2, 1)
		trim.Kind, trim.Count, trim.Data, trim.Sums = wire.Zero, chunkPages*pageBlocks, nil, nil
		mustOK(t, ask(s, trim))
	}
	if used := s.idx.existing * directoryEntryBytes; used != limit {
		t.Errorf("%d chunks take %d bytes, with a limit of %d", chunks, used, limit)
	}
}

// The directory takes no more heap than is accounted, even if every page needs its details.
func TestDirectoryHeap(t *testing.T) {
	const chunks = 512
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // the first one only ages the contents of pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	p := newPaged(t, 1<<60, pageBytes)
	for c := range ids.ChunkID(chunks) {
		mustOK(t, ask(p.s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c + 1, Count: chunkPages * pageBlocks, Version: 1, Durable: ids.Version(c + 1)}))
	}
	p.checkpoint()
	p.reopen(testBoot)
	with := heap()
	p.s.vols, p.s.idx = nil, index{}
	if n := (with - heap()) / (chunks * chunkPages); n > directoryEntryBytes-pageBlocks/8 || n < 32 {
		t.Errorf("a page takes %d bytes", n)
	}
	runtime.KeepAlive(p)
}
