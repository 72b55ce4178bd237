package store

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// directReads counts the blocks that are read past the page cache, and through it.
type directReads struct {
	*disk.Mem
	direct, buffered int
}

func (d *directReads) Submit(op *disk.Op) {
	if op.Kind == disk.Read && op.Direct {
		d.direct += len(op.Bufs[0]) / blockBytes
	} else if op.Kind == disk.Read {
		d.buffered++
	}
	d.Mem.Submit(op)
}

func (d *directReads) ReadNow(b []byte, off int64) bool {
	d.buffered++
	return d.Mem.ReadNow(b, off)
}

func TestReadsAreDirectUnlessTheirBlocksAreHot(t *testing.T) {
	for _, into := range [][]byte{nil, make([]byte, 4*blockBytes)} {
		d := &directReads{Mem: formatMem(t)}
		cache, err := blockcache.New(1 << 20)
		if err != nil {
			t.Fatal(err)
		}
		s, err := Open(Config{Disk: d, BootID: testBoot, Cache: cache})
		if err != nil {
			t.Fatal(err)
		}
		values := []uint64{10, 11, 12, 13}
		mustOK(t, ask(s, put(1, 0, 4, 1, 10)))
		read := func(what string, flags uint16, blocks, fromDisk int) {
			t.Helper()
			d.direct, d.buffered = 0, 0
			r := mustOK(t, ask(s, wire.Request{Kind: wire.Read, Flags: flags, Volume: 1, Chunk: 1, Count: uint32(blocks), Into: into}))
			for i, value := range values[:blocks] {
				if !bytes.Equal(r.Data[i*blockBytes:][:blockBytes], blockOf(value)) {
					t.Fatalf("%s: block %d is wrong", what, i)
				}
			}
			if d.direct != fromDisk || d.buffered > 0 || r.Pooled && into != nil && &r.Data[0] == &into[0] {
				t.Fatalf("%s: %d direct and %d buffered reads, want %d direct; pooled: %v", what, d.direct, d.buffered, fromDisk, r.Pooled)
			}
		}
		for range 3 {
			read("a copy of the replica", wire.FlagRaw, 2, 2)
		}
		read("the first read", 0, 2, 2)
		read("the second read", 0, 2, 2)
		read("the third read", 0, 2, 0)
		read("a longer read", 0, 4, 2)
		read("a check of the disk", wire.FlagDirect, 2, 2)
		values[1] = 21
		mustOK(t, ask(s, put(1, 1, 1, 2, 21)))
		read("after an overwrite", 0, 2, 1)

		e := mustOK(t, ask(s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries, Volume: 1, Chunk: 1, Count: 1})).Entries[0]
		cache.Offer(blockcache.Key{Volume: 1, Chunk: 1, Version: ids.Version(1), Sum: e.Sum}, blockOf(99))
		read("with damaged memory", 0, 1, 1)
		read("after that", 0, 1, 0)
	}
}
