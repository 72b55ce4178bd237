package store

import (
	"bytes"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// promptReads records the offsets of clients' reads, and fails those that include the byte at bad.
type promptReads struct {
	disk.Disk
	offs []int64
	bad  int64
}

func (d *promptReads) Submit(op *disk.Op) {
	if from, to := extent(op); op.Prompt {
		if d.offs = append(d.offs, from); from <= d.bad && d.bad < to {
			op.Done(syscall.EIO)
			return
		}
	}
	d.Disk.Submit(op)
}

func TestNearbyRunsShareADiskRead(t *testing.T) {
	d := &promptReads{Disk: formatMem(t)}
	cache, err := blockcache.New(0)
	if err != nil {
		t.Fatal(err)
	}
	s, err := Open(Config{Disk: d, BootID: testBoot, Cache: cache})
	if err != nil {
		t.Fatal(err)
	}
	want := make([]byte, 5*blockBytes)
	for i, b := range []int{3, 0, 4, 1} { // block 2 is a hole
		mustOK(t, ask(s, put(1, ids.Block(b), 1, ids.Version(1+i), uint64(10+b))))
		copy(want[b*blockBytes:], blockOf(uint64(10+b)))
	}
	read := func(what string, k status.Kind, reads int) {
		t.Helper()
		d.offs = nil
		r := ask(s, wire.Request{Kind: wire.Read, Volume: 1, Chunk: 1, Count: 5})
		if r.Status != k || k == status.OK && !bytes.Equal(r.Data, want) || len(d.offs) != reads {
			t.Fatalf("%s: %v after reads at %v; the data is right: %v", what, r.Status, d.offs, bytes.Equal(r.Data, want))
		}
	}
	read("a healthy disk", status.OK, 1)
	first := d.offs[0]
	d.bad = first + blockBytes
	read("a bad sector between two runs", status.OK, 5)
	read("that sector again", status.OK, 4)
	d.bad = first
	read("a bad sector in a run", status.Corrupt, 4)
}
