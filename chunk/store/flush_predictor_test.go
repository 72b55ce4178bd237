package store

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// syncCounter counts syncs.
type syncCounter struct {
	disk.Disk
	syncs int
}

func (d *syncCounter) Submit(op *disk.Op) {
	if op.Kind == disk.Sync {
		d.syncs++
	}
	d.Disk.Submit(op)
}

// countingStore returns a store whose segments these tests do not fill with small writes.
func countingStore(t *testing.T) (d *syncCounter, write func(blocks int), flush func()) {
	const seg = 16 << 20
	d = &syncCounter{Disk: disk.NewMem(logStart*blockBytes + 24*seg)}
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: seg}); err != nil {
		t.Fatal(err)
	}
	s, n := open(t, d, testBoot), uint64(0)
	write = func(blocks int) {
		n++
		mustOK(t, ask(s, put(1, 0, blocks, ids.MakeVersion(1, n), 1)))
	}
	return d, write, func() { mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1})) }
}

// When every write has been flushed, the sync starts without waiting for the flush and serves both.
// One sync is wasted when that pattern ends.
func TestEarlySyncAnticipatesFlush(t *testing.T) {
	d, write, flush := countingStore(t)
	for range flushStreak + 1 {
		write(1)
		flush()
	}
	before := d.syncs
	if write(1); d.syncs != before+1 {
		t.Errorf("%d syncs behind a write", d.syncs-before)
	}
	if flush(); d.syncs != before+1 {
		t.Errorf("%d syncs for a write and its flush", d.syncs-before)
	}
	for range 20 {
		write(1)
	}
	if d.syncs != before+2 {
		t.Errorf("%d syncs for writes that nobody flushes", d.syncs-before-1)
	}
	if flush(); d.syncs != before+3 {
		t.Error("their flush is answered without a sync")
	}
}
