package store

import (
	"bytes"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// readCounter counts the bytes that are read from a disk.
type readCounter struct {
	disk.Disk
	bytes int
}

func (d *readCounter) Submit(op *disk.Op) {
	if op.Kind == disk.Read {
		d.bytes += len(op.Bufs[0])
	}
	d.Disk.Submit(op)
}

// One block in the middle of a segment is live. A tombstone in a dead stretch must survive too.
func TestCompactionSkipsDeadStretches(t *testing.T) {
	for _, tombstone := range []bool{false, true} {
		s := openSick(t, manyWindowsMem(t))
		victim := s.open
		for n := uint64(1); s.open == victim; n++ {
			mustOK(t, ask(s.Store, put(2, 0, 100, ids.MakeVersion(1, n), n)))
			if n == 5 && tombstone {
				mustOK(t, ask(s.Store, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 1, Count: 1, Version: 7}))
			} else if n == 20 {
				mustOK(t, ask(s.Store, put(1, 0, 1, 7, 77)))
			}
		}
		mustOK(t, ask(s.Store, put(2, 0, 100, ids.MakeVersion(2, 1), 0)))
		d := &readCounter{Disk: s.disk}
		s.disk, s.now = d, nil
		if s.wait(5 * time.Second); victim.state != segFree {
			t.Fatalf("tombstone %v: the segment has %d live blocks and %d marks", tombstone, victim.live, victim.marks)
		}
		if !tombstone && d.bytes > 2*stretchBlocks*blockBytes {
			t.Errorf("compaction has read %d blocks to move one", d.bytes/blockBytes)
		}
		r := mustOK(t, ask(s.Store, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries, Volume: 1, Chunk: 1, Count: 2}))
		if !bytes.Equal(r.Data[:blockBytes], blockOf(77)) || (r.Entries[1].Kind == wire.EntryZero) != tombstone {
			t.Errorf("tombstone %v: wrong data, or the entries %+v", tombstone, r.Entries)
		}
	}
}

// Each tick's writes fill a segment, and leave one of its blocks live.
func TestCompactionWaitsWhileAnEmptyStoreIsBusy(t *testing.T) {
	const segments = 320
	s, want := openSick(t, formatSegments(t, segments)), model{}
	load := func(from, to ids.Block) Usage {
		for b := from; b < to; b++ {
			writeBlocks(t, s.Store, want, b, b+1, 100)
			for i := range uint64(quietRequests) {
				mustOK(t, ask(s.Store, put(testChunks+1, 0, 1, ids.MakeVersion(1, uint64(b)*quietRequests+i+1), i)))
			}
			s.wait(100 * time.Millisecond)
		}
		return s.Usage()
	}
	if u := load(0, 12); u.CopiedBytes > 0 {
		t.Errorf("compaction competes with the writes: %+v", u)
	}
	for range 50 {
		for range 2 * quietRequests {
			mustOK(t, ask(s.Store, wire.Request{Kind: wire.Read, Volume: 1, Chunk: testChunks + 1, Count: 1}))
		}
		s.wait(100 * time.Millisecond)
	}
	if s.Usage().DebtBytes > testSeg {
		t.Errorf("compaction does not catch up on a store that is only read: %+v", s.Usage())
	}
	if u := load(12, 120); u.Segments-u.FreeSegments > segments/8 {
		t.Errorf("a store that stays busy keeps growing: %+v", u)
	}
	s.wantIntact(t, want, 0)
}
