package store

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const raggedBlocks = 512

// raggedStore returns a store with raggedBlocks blocks of one chunk, each written several times,
// singly and in random order. values[b] is the content of block b.
func raggedStore(t *testing.T, d disk.Disk) (s *Store, values []uint64) {
	t.Helper()
	s = open(t, d, testBoot)
	rng := rand.New(rand.NewPCG(3, 4))
	values = make([]uint64, raggedBlocks)
	for n := range uint64(3 * raggedBlocks) {
		b := rng.IntN(raggedBlocks)
		if n < raggedBlocks {
			b = int(n)
		}
		values[b] = n + 1
		mustOK(t, ask(s, put(1, ids.Block(b), 1, ids.MakeVersion(1, n+1), n+1)))
		if n%(2*quietRequests) == 0 {
			s.Step(0)
		}
	}
	readInOrder(s)
	return s, values
}

// readInOrder reads the chunk in large requests. Some tests have a corrupt block in it.
func readInOrder(s *Store) {
	for b := ids.Block(0); b < raggedBlocks; b += pageBlocks {
		ask(s, readOf(1, b, pageBlocks, 0))
	}
}

// runs counts the contiguous runs in which the blocks are stored.
func (s *Store) runs(t *testing.T) (n int) {
	t.Helper()
	last := uint64(0)
	for b := range ids.Block(raggedBlocks) {
		at := s.find(1, b)
		if at != last+1 {
			n++
		}
		last = at
	}
	return n
}

func holds(t *testing.T, s *Store, values []uint64) {
	t.Helper()
	for b, v := range values {
		r := mustOK(t, ask(s, readOf(1, ids.Block(b), 1, 0)))
		if why := compare(state{wire.EntryData, ids.MakeVersion(1, v), v}, r.Entries[0], r.Data); why != "" {
			t.Fatalf("block %d: %s", b, why)
		}
	}
}

// Randomly overwritten blocks are stored in order once the store has been idle, at the cost of at
// most one copy of what was written. A store without a clock moves nothing while it is busy.
func TestDefragmentOrdersBlocksWhenIdle(t *testing.T) {
	d := largeMem(t)
	s, values := raggedStore(t, d)
	ragged := s.runs(t)
	if ragged < raggedBlocks/3 {
		t.Fatalf("%d runs: nothing to put in order", ragged)
	}
	for i := range 20 { // busy
		for range quietRequests + 1 {
			ask(s, readOf(1, 0, 1, 0))
		}
		s.Step(time.Duration(i))
	}
	for i := range 20 { // equally busy, with a few large requests
		for range 3 {
			mustOK(t, ask(s, readOf(1, 0, wire.MaxIO, 0)))
		}
		s.Step(time.Duration(20 + i))
	}
	if s.defrag.moved > 0 {
		t.Fatalf("%d blocks were moved while guests read", s.defrag.moved)
	}
	steps(s, 200)
	if n := s.runs(t); n > raggedBlocks/defragRun {
		t.Errorf("%d runs of %d after a quiet time, %d before", n, raggedBlocks, ragged)
	}
	moved := s.defrag.moved
	if moved < raggedBlocks/2 || moved > 3*raggedBlocks {
		t.Errorf("%d blocks were moved, of %d written", moved, 3*raggedBlocks)
	}
	holds(t, s, values)
	steps(s, 200)
	if s.defrag.moved != moved {
		t.Errorf("%d blocks were moved again", s.defrag.moved-moved)
	}
	s = open(t, d.Crash(1, 100), testBoot)
	if s.Usage().Note != "" {
		t.Fatal(s.Usage().Note)
	}
	holds(t, s, values)
}

func largeMem(t *testing.T) *disk.Mem {
	d := disk.NewMem(logStart*blockBytes + 200*testSeg)
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
		t.Fatal(err)
	}
	return d
}

// Small reads, resyncs and backups gain nothing from blocks that are in order.
func TestDefragmentMovesOnlyWhatGuestsReadInOrder(t *testing.T) {
	s := open(t, largeMem(t), testBoot)
	for n := range ids.Block(raggedBlocks) {
		mustOK(t, ask(s, put(1, n*7%raggedBlocks, 1, ids.MakeVersion(1, 1), 1)))
		mustOK(t, ask(s, readOf(1, 0, defragRun-1, 0)))
	}
	for _, flag := range []uint16{wire.FlagRaw, wire.FlagFrozen} {
		q := readOf(1, 0, pageBlocks, 0)
		q.Flags |= flag
		mustOK(t, ask(s, q))
	}
	if steps(s, 50); s.defrag.moved > 0 {
		t.Fatalf("%d blocks were moved", s.defrag.moved)
	}
	readInOrder(s)
	if steps(s, 50); s.defrag.moved == 0 {
		t.Error("nothing was moved after a guest has read it in order")
	}
}

// Beside a light guest, each tick moves one small window, with few reads in flight.
func TestDefragmentIsGentleBesideAGuest(t *testing.T) {
	d := &lateReads{Mem: largeMem(t)}
	s, _ := raggedStore(t, struct{ disk.Disk }{d})
	d.late = true
	for i := range 3 * quietTicks {
		mustOK(t, ask(s, put(2, 0, 1, ids.MakeVersion(2, uint64(i+1)), 1)))
		before := s.defrag.moved
		if s.Step(0); len(d.held) > scatteredReads+1 { // one may be compaction's
			t.Fatalf("%d reads are in flight", len(d.held))
		}
		if d.release(); s.defrag.moved-before > gentleWindow {
			t.Fatalf("%d blocks were moved in one tick", s.defrag.moved-before)
		}
	}
	if s.defrag.moved == 0 {
		t.Error("nothing was moved")
	}
}

// A block that is overwritten, trimmed or dropped while its window is being read keeps that change,
// and a corrupt block does not get a valid checksum.
func TestDefragmentKeepsConcurrentChanges(t *testing.T) {
	mem := largeMem(t)
	s, values := raggedStore(t, mem)
	mem.Flip(offset(s.find(1, 300))+9, 1)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	d := &lateReads{Mem: mem}
	s = open(t, struct{ disk.Disk }{d}, testBoot)
	for n := range ids.Block(3 * raggedBlocks / 2) { // a reopened store has no list and no credit
		if b := 2 * n % raggedBlocks; b != 300 {
			values[b] += 10000
			mustOK(t, ask(s, put(1, b, 1, ids.MakeVersion(1, values[b]), values[b])))
		}
	}
	readInOrder(s)
	credit := uint64(3 * raggedBlocks / 2)
	d.late = true
	changed := uint64(0)
	for i := range 2000 {
		s.Step(time.Duration(i) * time.Second)
		if !s.defrag.reading {
			d.release() // compaction's reads
			continue
		}
		for _, b := range []ids.Block{s.defrag.first + 3, s.defrag.first + 8} { // blocks in the window
			values[b] += 20000
			mustOK(t, ask(s, put(1, b, 1, ids.MakeVersion(1, values[b]), values[b])))
			changed++
		}
		d.release()
	}
	d.late = false
	if changed < 2 || s.defrag.moved == 0 {
		t.Fatalf("%d blocks were changed while their window was read, %d moved", changed, s.defrag.moved)
	}
	if s.defrag.moved > credit+changed {
		t.Errorf("%d blocks were moved, guests wrote %d", s.defrag.moved, credit+changed)
	}
	if r := ask(s, readOf(1, 300, 1, 0)); values[300] < 10000 && r.Status != status.Corrupt {
		t.Errorf("a bad block was read: %v", r.Status)
	}
	values[300] += 50000
	mustOK(t, ask(s, put(1, 300, 1, ids.MakeVersion(1, values[300]), values[300])))
	holds(t, s, values)
	readInOrder(s)
	d.late = true
	for i := range 100 {
		s.Step(time.Duration(i) * time.Hour)
	}
	mustOK(t, ask(s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 1}))
	d.release()
	steps(s, 20)
	if n := s.Usage().LiveBytes; n != 0 {
		t.Errorf("%d bytes live after all was dropped", n)
	}
}

// lateReads holds reads until they are released.
type lateReads struct {
	*disk.Mem
	late bool
	held []*disk.Op
}

func (d *lateReads) Submit(op *disk.Op) {
	if d.late && op.Kind == disk.Read {
		d.held = append(d.held, op)
		return
	}
	d.Mem.Submit(op)
}

func (d *lateReads) release() {
	for len(d.held) > 0 {
		op := d.held[0]
		d.held = d.held[1:]
		d.Mem.Submit(op)
	}
}

// A window with a corrupt block is not moved. The block would otherwise have a wrong checksum in
// the newest part of the log, which the next Open would mistake for a torn tail.
func TestDefragmentSkipsCorruptBlock(t *testing.T) {
	d := &lateReads{Mem: largeMem(t)}
	s, values := raggedStore(t, struct{ disk.Disk }{d})
	const bad = 300
	d.late = true
	met := 0
	for i := range 2000 {
		s.Step(time.Duration(i) * time.Second)
		first, moved := s.defrag.first, s.defrag.moved
		window := s.defrag.reading && first <= bad && bad < first+ids.Block(len(s.defrag.ents))
		if window {
			if met++; met == 1 {
				d.Flip(offset(s.find(1, bad))+9, 1)
			}
		}
		now := d.held
		d.held = nil
		for _, op := range now {
			d.Mem.Submit(op)
		}
		if n := s.defrag.moved - moved; window && n > 0 {
			t.Fatalf("%d blocks of a window with a bad one were moved", n)
		}
		if known := s.BadBlocks(); window && !s.defrag.reading && (len(known) != 1 || known[0].Block != bad) {
			t.Fatalf("the known bad blocks are %v", known)
		}
	}
	d.late = false
	if met == 0 || s.defrag.moved == 0 {
		t.Fatalf("the bad block's window was read %d times, and %d blocks were moved: the test shows nothing", met, s.defrag.moved)
	}
	if r := ask(s, readOf(1, bad, 1, 0)); r.Status != status.Corrupt {
		t.Errorf("the bad block is read: %v", r.Status)
	}
	values[bad] += 10000
	mustOK(t, ask(s, put(1, bad, 1, ids.MakeVersion(1, values[bad]), values[bad])))
	holds(t, s, values)
}
