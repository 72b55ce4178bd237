package store

import (
	"compress/gzip"
	"encoding/gob"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// hugeDisk is a disk of any size that keeps only the blocks that were written.
type hugeDisk struct {
	Bytes  int64
	Blocks map[int64][]byte // by offset
}

func newHugeDisk(size int64) *hugeDisk { return &hugeDisk{size, map[int64][]byte{}} }

func (d *hugeDisk) Size() int64  { return d.Bytes }
func (d *hugeDisk) Close() error { return nil }

func (d *hugeDisk) Submit(op *disk.Op) {
	off := op.Off
	for _, buf := range op.Bufs {
		for b := range slices.Chunk(buf, blockBytes) {
			switch {
			case op.Kind == disk.Read:
				clear(b[copy(b, d.Blocks[off]):])
			case empty(b):
				delete(d.Blocks, off)
			default:
				d.Blocks[off] = slices.Clone(b)
			}
			off += blockBytes
		}
	}
	for ; op.Kind == disk.Discard && off < op.Off+op.Len; off += blockBytes {
		delete(d.Blocks, off)
	}
	op.Done(nil)
}

func makeLarge(t *testing.T, size int64) *hugeDisk {
	t.Helper()
	d := newHugeDisk(size)
	if err := Make(d, Format{ID: testID, Incarnation: 1, Fill: Fill{Percent: MaxFillPercent}}); err != nil {
		t.Fatal(err)
	}
	return d
}

// continueAt continues the log in the unused segment that holds a byte of the disk.
func continueAt(t *testing.T, s *Store, off int64) *segment {
	t.Helper()
	g := s.segOf(uint64(off / blockBytes))
	s.unallocated = slices.DeleteFunc(s.unallocated, func(o *segment) bool { return o == g })
	s.free = slices.Insert(s.free, 0, g)
	s.endBatch()
	if err := s.openSegment(); err != nil {
		t.Fatal(err)
	}
	return g
}

func TestSegmentsBySize(t *testing.T) {
	const small, large = smallSegmentBytes, largeSegmentBytes
	for _, c := range []struct {
		size, segment int64
		percent       int
		want          int64 // 0 if refused
	}{
		{16 << 40, 0, DefaultFillPercent, small}, {17 << 40, 0, DefaultFillPercent, large},
		{4 << 40, 0, 0, small}, {5 << 40, 0, 0, large}, {64 << 40, 0, 0, large}, {65 << 40, 0, 0, 0},
		{16 << 40, small, MaxFillPercent, small}, {17 << 40, small, MaxFillPercent, large},
	} {
		f := Format{ID: testID, Incarnation: 1, SegmentBytes: c.segment, Fill: Fill{Percent: c.percent}}
		d := newHugeDisk(c.size)
		if p, err := f.super(d); c.want == 0 && status.Of(err) != status.TooBig || c.want > 0 && (err != nil || offset(p.segBlocks) != c.want || p.fits(d) != nil) {
			t.Errorf("%+v: %+v, %v", c, p, err)
		}
	}
}

// Data and tombstones lie across and beyond block 2^32. They survive eviction of their index pages,
// compaction, and recovery with and without a checkpoint.
func TestStoreBeyond16TiB(t *testing.T) {
	for _, size := range []int64{32 << 40, MaxBytes} {
		d, want := makeLarge(t, size), model{}
		openPaged := func() *Store {
			s, err := Open(Config{Disk: d, BootID: testBoot, IndexBytes: pageBytes, CheckpointBytes: 1 << 20})
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		s, rng, ver := openPaged(), rand.New(rand.NewPCG(1, 2)), ids.Version(0)
		change := func(c ids.ChunkID, b ids.Block, n int, kind wire.EntryKind) {
			ver++
			val := uint64(ver)*1000 | uint64(ver%2)*encrypted
			q := put(c, b, n, ver, val)
			if kind == wire.EntryZero {
				q = wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Block: b, Count: uint32(n), Version: ver}
			}
			mustOK(t, ask(s, q))
			for i := range n {
				want[blockID{c, b + ids.Block(i)}] = state{kind, ver, val + uint64(i)}
			}
		}
		across := continueAt(t, s, 16<<40)
		for s.locate(across, across.tail) < 1<<32+2000 {
			change(ids.ChunkID(1+rng.IntN(2)), ids.Block(rng.IntN(testBlocks-32)), 32, wire.EntryData)
		}
		change(2, 7, 9, wire.EntryZero)
		change(3, 0, pageBlocks, wire.EntryZero)
		verify(t, s, want, 0, "as written")

		last := continueAt(t, s, offset(s.super.blocks()-1))
		change(1, 3, 5, wire.EntryData)
		steps(s, 100)
		if across.state != segFree || s.segOf(s.find(2, 80)) != last || s.Usage().IndexMisses == 0 {
			t.Fatalf("nothing was compacted or evicted: %+v", s.Usage())
		}
		verify(t, s, want, 0, "compacted")

		logged := s.Usage().CopiedBytes
		s = openPaged()
		if u := s.Usage(); u.Note != "" || u.ReplayedBytes >= logged {
			t.Errorf("the checkpoint was not used: %+v", u)
		}
		verify(t, s, want, 0, "from the checkpoint")
		at := s.roots[0].manifest.off
		d.Blocks[at/blockBytes*blockBytes][at%blockBytes] ^= 1
		s = open(t, d, "boot-2")
		verify(t, s, want, 0, "from the log")
		d.Blocks[offset(s.find(2, 80))][9] ^= 1
		if got := scrub(t, s, 0); got.BadBlocks != 1 || got.BadHeads != 0 || s.Incarnation() != 1 {
			t.Errorf("scrub after one flipped bit: %+v, incarnation %d", got, s.Incarnation())
		}
	}
}

func TestOnlyLargeStoreGrowsBeyond16TiB(t *testing.T) {
	old := makeLarge(t, 1<<40)
	if err := Growable(old, 17<<40); status.Of(err) != status.TooBig {
		t.Errorf("with small segments: %v", err)
	}
	d := makeLarge(t, 15<<40)
	s := open(t, d, testBoot)
	mustOK(t, ask(s, put(1, 0, 1, 1, 7)))
	stale := offset(s.super.segmentStart(70000))
	d.Bytes, d.Blocks[stale] = 18<<40, blockOf(1)
	if _, after, err := Grow(d); err != nil || after < 17<<40 || d.Blocks[stale] != nil {
		t.Fatalf("grown to %d: %v", after, err)
	}
	verify(t, open(t, d, testBoot), model{{1, 0}: {wire.EntryData, 1, 7}}, 0, "grown")
}

// The fixture is a hugeDisk of 32 TiB, with the requests of format 3 at 31 TiB.
func TestOpenStoreOfFormat5(t *testing.T) {
	f, err := os.Open("testdata/format5.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	d := &hugeDisk{}
	z, err := gzip.NewReader(f)
	if err == nil {
		err = gob.NewDecoder(z).Decode(d)
	}
	if err != nil {
		t.Fatal(err)
	}
	if rep, err := Inspect(d, nil); err != nil || len(rep.Damage) > 0 || rep.FormatVersion != 5 {
		t.Fatalf("%+v, %v", rep, err)
	}
	_, want := archived(3)
	s := open(t, d, "boot-2")
	if got := formats(t, d); got != [2]uint32{formatIndex, formatIndex} {
		t.Errorf("formats %d after the migration", got)
	}
	if verify(t, s, want, 2, "as it came"); s.find(1, 0) < 1<<32 {
		t.Error("the data is in the first 16 TiB")
	}
}
