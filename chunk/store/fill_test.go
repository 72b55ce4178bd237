package store

import (
	"math/rand/v2"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The usable shares, in thousandths, are those of docs/explanation/space.md.
func TestFillBySize(t *testing.T) {
	for _, c := range []struct {
		size          int64
		segment       int64
		usual, raised uint64
	}{
		{32 << 30, 0, 681, 681}, {64 << 30, 0, 686, 718}, {512 << 30, 0, 689, 779}, {4 << 40, 0, 689, 762},
		{8 << 40, 0, 690, 779}, {32 << 40, 0, 690, 772}, {16 << 40, smallSegmentBytes, 690, 704},
	} {
		p, err := (&Format{ID: testID, Incarnation: 1, SegmentBytes: c.segment, Fill: Fill{Percent: MaxFillPercent}}).super(newHugeDisk(c.size))
		if err != nil {
			t.Fatal(err)
		}
		s := newStore(Config{}, *p)
		byDefault := c.usual
		if c.size >= fullerFromBytes {
			byDefault = c.raised
		}
		for percent, want := range map[int]uint64{0: byDefault, DefaultFillPercent: c.usual, MaxFillPercent: c.raised, 100: c.raised} {
			s.SetFill(Fill{Percent: percent})
			if u := s.Usage(); u.UsableBytes*1000/u.RawBytes != want || u.RoomBytes != u.UsableBytes {
				t.Errorf("%+v at %d %%: %d", c, percent, u.UsableBytes*1000/u.RawBytes)
			}
			if s.lateLimit() <= s.capacity || s.mergeLimit() < s.lateLimit()+min(maxChunkBlocks, s.capacity/mergeReserve) {
				t.Errorf("%+v at %d %%: limits of %d, %d and %d blocks", c, percent, s.capacity, s.lateLimit(), s.mergeLimit())
			}
		}
	}
}

// In a store that has grown as far as it can, the table of segments takes a quarter of each segment.
func TestDataLimitCountsTheTableOfSegments(t *testing.T) {
	p := super{segBlocks: 1024}
	p.segments = p.maxSegments()
	s := newStore(Config{}, p)
	if space := uint64(p.segments) * uint64(p.segBlocks-s.headBlocks()); s.lateLimit() >= space {
		t.Errorf("it accepts %d blocks, and has space for %d", s.lateLimit(), space)
	}
}

// A store at the highest level, with its reserve used up, still takes overwrites. It also does so
// when it is opened at the default level again.
func TestFullAtHighestFill(t *testing.T) {
	const seg = 256 * blockBytes
	d := disk.NewMem(logStart*blockBytes + 100*seg)
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: seg}); err != nil {
		t.Fatal(err)
	}
	s := open(t, d, testBoot)
	s.SetFill(Fill{Percent: MaxFillPercent, ReserveBytes: blockBytes})
	end, ver := ids.Block(0), ids.Version(0)
	write := func(b ids.Block, flags uint16) *wire.Reply {
		ver++
		q := put(1, b, 16, ver, uint64(b))
		q.Flags = flags
		return ask(s, q)
	}
	for flags, percent := uint16(0), uint64(84); percent <= 86; flags, percent = wire.FlagPlaced, percent+2 {
		for write(end, flags).Status == status.OK {
			end += 16
		}
		if got := s.live * 100 / s.super.dataBlocks(s.headBlocks(), 0); got != percent {
			t.Fatalf("with flags %x it is full at %d %%", flags, got)
		}
	}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2 {
		for range end / 32 {
			mustOK(t, write(ids.Block(rng.IntN(int(end)-16)), 0))
		}
		if r := write(end, 0); r.Status != status.NoSpace || s.Usage().RoomBytes != 0 {
			t.Fatalf("a new block: %v", r.Err())
		}
		s = open(t, d, testBoot)
	}
	for b := range end {
		if r := mustOK(t, ask(s, readOf(1, b, 1, 0))); le.Uint64(r.Data) != uint64(b) {
			t.Fatalf("block %d has the wrong data", b)
		}
	}
}
