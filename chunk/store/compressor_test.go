package store

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The random bytes at the start of a block.
const (
	halfRandom = 1900
	allRandom  = blockBytes
)

func randomBlock(b ids.Block, ver ids.Version, random int) []byte {
	data, rng := make([]byte, blockBytes), rand.NewPCG(uint64(b), uint64(ver))
	for i := 0; i+8 <= random; i += 8 {
		le.PutUint64(data[i:], rng.Uint64())
	}
	return data
}

// putWith returns a write of blocks that begin with random bytes.
func putWith(first ids.Block, n int, ver ids.Version, random int) wire.Request {
	q := wire.Request{Kind: wire.Write, Volume: 1, Chunk: 1, Block: first, Count: uint32(n), Version: ver}
	for b := first; b < first+ids.Block(n); b++ {
		data := randomBlock(b, ver, random)
		q.Data, q.Sums = append(q.Data, data...), append(q.Sums, wire.BlockSum(1, 1, 0, b, ver, data))
	}
	return q
}

// filler writes to a compressing store as a gateway would, and never lets the store rest.
type filler struct {
	t      *testing.T
	s      *Store
	now    time.Duration
	ver    ids.Version
	blocks ids.Block // written so far
}

const fillerRun = 16

func newFiller(t *testing.T, d disk.Disk) *filler {
	f := &filler{t: t, s: open(t, d, testBoot)}
	f.s.ExcludeOldReleases()
	f.s.Compress(map[ids.VolumeID]bool{1: true})
	f.rest()
	return f
}

func (f *filler) rest() {
	for range 40 {
		f.now += time.Second
		f.s.Step(f.now)
	}
}

func (f *filler) write(b ids.Block, random int, flags uint16) *wire.Reply {
	f.ver++
	q := putWith(b, fillerRun, f.ver, random)
	if q.Flags = flags; f.ver%8 == 0 {
		f.now += time.Second
		f.s.Step(f.now)
	}
	return askStepping(f.t, f.s, &f.now, q)
}

// fill adds data until the store has no room for new blocks.
func (f *filler) fill(random int) {
	for full := false; !full; f.blocks += fillerRun {
		full = mustOK(f.t, f.write(f.blocks, random, wire.FlagPlaced)).Room() != wire.RoomNew
	}
}

// needsRoom reports whether the store tells a gateway that an overwrite of a run needs room.
func (f *filler) needsRoom(b ids.Block) (bool, wire.Room) {
	r := mustOK(f.t, ask(f.s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagNoData | wire.FlagCompressed, Volume: 1, Chunk: 1, Block: b, Count: fillerRun}))
	return slices.ContainsFunc(r.Entries, func(e wire.Entry) bool { return e.Size > 0 }), r.Room()
}

func TestCompressorWaitsForAFifthAndThenRests(t *testing.T) {
	f := newFiller(t, formatSegments(t, 200))
	for ; uint64(f.blocks)*blockBytes < f.s.Usage().UsableBytes/6; f.blocks += fillerRun {
		mustOK(t, f.write(f.blocks, halfRandom, 0))
	}
	if f.rest(); f.s.saved > 0 {
		t.Fatal("a store that is a sixth full compresses")
	}
	for ; uint64(f.blocks) < f.s.capacity; f.blocks += fillerRun {
		mustOK(t, f.write(f.blocks, halfRandom, 0))
	}
	for range 5 {
		f.rest()
	}
	before := f.s.Usage()
	if f.rest(); !f.s.Resting() || f.s.Usage().LogBytes != before.LogBytes || before.OccupiedBytes > before.LiveBytes*6/10 {
		t.Errorf("it went from %+v to %+v", before, f.s.Usage())
	}
}

func TestCompressorWritesNothingForRandomData(t *testing.T) {
	f := newFiller(t, formatSegments(t, 100))
	f.fill(allRandom)
	f.rest()
	if u := f.s.Usage(); u.CopiedBytes > 0 || u.OccupiedBytes != u.LiveBytes || u.LiveBytes < u.UsableBytes || u.BacklogBytes > u.LiveBytes/10 {
		t.Errorf("%+v", u)
	}
}

// What was tried is not read again after a restart. An excluded volume is tried once it is allowed.
func TestCompressorRemembersWhatItHasTried(t *testing.T) {
	d := formatSegments(t, 100)
	f := newFiller(t, d)
	f.s.Compress(nil)
	f.fill(halfRandom)
	f.rest()
	f.s.Compress(map[ids.VolumeID]bool{}) // the volume is not known
	f.rest()                              // which logs nothing
	f.s = open(t, d.Crash(1, 100), testBoot)
	f.s.Compress(map[ids.VolumeID]bool{1: false})
	if u := f.s.Usage(); u.OccupiedBytes != u.LiveBytes || u.BacklogBytes > u.LiveBytes/10 {
		t.Fatalf("excluded: %+v", u)
	}
	f.s = open(t, d.Crash(1, 100), testBoot)
	f.s.Compress(map[ids.VolumeID]bool{1: true})
	if f.rest(); f.s.occupied() > f.s.live*6/10 {
		t.Errorf("allowed: %+v", f.s.Usage())
	}
}

func TestCompressorLeavesFormat6AndEncryptedBlocksAlone(t *testing.T) {
	for _, val := range []uint64{1, encrypted} {
		s := open(t, formatMem(t), testBoot)
		if s.Compress(map[ids.VolumeID]bool{1: true}); val == encrypted {
			s.ExcludeOldReleases()
		}
		for b := ids.Block(0); uint64(b) < s.capacity*3/4; b += 32 {
			mustOK(t, ask(s, put(1, b, 32, ids.Version(b+1), val)))
		}
		if steps(s, 30); s.saved > 0 {
			t.Errorf("blocks of the value %x were compressed in format %d", val, s.super.format)
		}
	}
}

func TestCompressorKeepsBlocksThatItsEncoderGetsWrong(t *testing.T) {
	right := encodeFrame
	defer func() { encodeFrame = right }()
	encodeFrame = func(block, to []byte) []byte {
		wrong := bytes.Clone(block)
		wrong[100]++
		return right(wrong, to)
	}
	_, s, m := compressedStore(t)
	if verify(t, s, m, 0, "with a faulty encoder"); s.saved > 0 {
		t.Error("blocks were compressed")
	}
}

// The write arrives after the window has been read, and before it is compressed.
func TestCompressorKeepsConcurrentChanges(t *testing.T) {
	s := openSick(t, formatMem(t))
	m := writeMixed(t, s.Store)
	for !s.compressor.busy {
		hurryCompressor(s.Store)
		s.wait(100 * time.Millisecond)
	}
	ver := ids.MakeVersion(1, 1000)
	mustOK(t, ask(s.Store, put(1, 0, 10, ver, 7)))
	mustOK(t, ask(s.Store, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 10, Count: 10, Version: ver}))
	for b := range ids.Block(10) {
		m[blockID{1, b}], m[blockID{1, 10 + b}] = state{wire.EntryData, ver, 7 + uint64(b)}, state{wire.EntryZero, ver, 0}
	}
	s.wait(5 * time.Second)
	if verify(t, s.Store, m, 0, "changed meanwhile"); s.saved == 0 || figures(s.Store) != "" {
		t.Errorf("it saves %d bytes; %s", s.saved, figures(s.Store))
	}
}

func TestCompressorResumesAfterReadErrors(t *testing.T) {
	s := openSick(t, formatMem(t))
	m := writeMixed(t, s.Store)
	hurryCompressor(s.Store)
	s.Compress(nil)
	s.wait(time.Second)
	s.failReads(0, 0)
	hurryCompressor(s.Store)
	s.wait(3 * time.Second)
	s.faulty.SetRules(nil)
	s.wait(20 * time.Second)
	hurryCompressor(s.Store)
	s.wait(time.Second)
	if verify(t, s.Store, m, 0, "after read errors"); s.saved == 0 {
		t.Error("nothing was compressed")
	}
}

// The writer is much faster than the compressor, which finishes one window for each tick.
func TestFastWriterFindsTheStoreFullOnlyOnceItIsCompressed(t *testing.T) {
	for _, random := range []int{halfRandom, 900, 8} { // the last two shrink to less than a third
		fillFast(t, random, true, nil)
	}
}

func TestBurstWakesTheCompressorBetweenTicks(t *testing.T) { fillFast(t, halfRandom, false, nil) }

func TestFastWriterWaitsForTheCompressorAfterAHoldBack(t *testing.T) {
	fillFast(t, halfRandom, false, func(s *Store) {
		if u := s.Usage(); u.HeldBytes == 0 && u.LiveBytes > u.UsableBytes/2 {
			s.HoldBack(u.UsableBytes / 3)
		}
	})
}

// fillFast fills a store. Unless writes take time, it passes only while one waits. after, which may be nil, follows each write.
func fillFast(t *testing.T, random int, takesTime bool, after func(*Store)) {
	s := openSick(t, formatSegments(t, 300))
	s.ExcludeOldReleases()
	s.Compress(map[ids.VolumeID]bool{1: true})
	in, waited := newInbox(), 0
	for b := ids.Block(0); ; b += fillerRun {
		q := putWith(b, fillerRun, ids.Version(b+1), random)
		q.ID, q.Flags = uint64(b), wire.FlagPlaced
		if s.Submit([]*wire.Request{&q}, in); b == 0 || takesTime && b%1024 == 0 {
			s.wait(100 * time.Millisecond)
		}
		for ticks := 0; in.got[q.ID] == nil; ticks++ {
			if waited++; ticks > 20 {
				t.Fatalf("a write waits too long: %+v", s.Usage())
			}
			s.wait(100 * time.Millisecond)
		}
		if mustOK(t, in.got[q.ID]).Room() != wire.RoomNew {
			break
		}
		if after != nil {
			after(s.Store)
		}
	}
	if u := s.Usage(); waited == 0 || u.LiveBytes < (u.UsableBytes-u.HeldBytes)*19/10 {
		t.Errorf("after %d waits: %+v", waited, u)
	}
}

func TestStoreHoldsAtMostThreeTimesItsCapacity(t *testing.T) {
	f := newFiller(t, formatSegments(t, 60))
	f.fill(8)
	if u := f.s.Usage(); u.LiveBytes/maxRatio < u.UsableBytes || u.LiveBytes/maxRatio > u.CapacityBytes || !u.Overcommitted {
		t.Errorf("%+v", u)
	}
}

// The store holds what it could uncompressed, beyond its capacity. All of it then becomes random.
func TestStoreThatIsNotOvercommittedTakesEveryOverwrite(t *testing.T) {
	f := newFiller(t, formatSegments(t, 100))
	for ; uint64(f.blocks+fillerRun) <= f.s.lateLimit(); f.blocks += fillerRun {
		mustOK(t, f.write(f.blocks, halfRandom, 0))
	}
	if f.rest(); f.s.saved == 0 || f.s.Usage().Overcommitted {
		t.Fatalf("%+v", f.s.Usage())
	}
	for b := ids.Block(0); b < f.blocks; b += fillerRun {
		if needs, _ := f.needsRoom(b); needs {
			t.Fatalf("block %d needs room: %+v", b, f.s.Usage())
		}
		mustOK(t, f.write(b, allRandom, 0))
	}
}

// Large tables leave less room for data, and merges keep their reserve.
func TestOverwritesStopAtTheLimitForWrites(t *testing.T) {
	for _, volumes := range []ids.VolumeID{0, 2000} {
		f := newFiller(t, formatSegments(t, 100))
		for v := range volumes {
			mustOK(t, askStepping(t, f.s, &f.now, wire.Request{Kind: wire.Seal, Volume: 2 + v, Epoch: 1}))
		}
		for ; uint64(f.blocks+fillerRun) <= f.s.mergeLimit(); f.blocks += fillerRun {
			mustOK(t, f.write(f.blocks, halfRandom, wire.FlagPlaced))
		}
		for b := ids.Block(0); b < f.blocks && f.write(b, allRandom, wire.FlagPlaced).Status == status.OK; {
			b += fillerRun
		}
		if f.s.occupied() > f.s.lateLimit() {
			t.Errorf("with %d volumes, it occupies %d of %d blocks", volumes, f.s.occupied(), f.s.lateLimit())
		}
	}
}

// Its data becomes random. Gateways learn in time, and the store also stops one that does not ask.
func TestOvercommittedStoreRefusesGrowthAndRecovers(t *testing.T) {
	for _, thin := range []bool{false, true} {
		var d disk.Disk = formatSegments(t, 100)
		if thin {
			d = newThin(t, formatSegments(t, 400), 100)
		}
		f := newFiller(t, d)
		f.fill(halfRandom)
		full := f.s.Usage()
		if !full.Overcommitted || full.LiveBytes < 90*testSeg {
			t.Fatalf("thin: %v: %+v", thin, full)
		}
		b := ids.Block(0)
		for ; ; b += fillerRun {
			if needs, room := f.needsRoom(b); needs && room > wire.RoomShadow {
				break
			}
			mustOK(t, f.write(b, allRandom, wire.FlagPlaced))
		}
		if b < 4*fillerRun {
			t.Errorf("thin: %v: the reserve took only %d blocks", thin, b)
		}
		if needs, _ := f.needsRoom(0); needs {
			t.Errorf("thin: %v: an uncompressed block needs room", thin)
		}
		mustOK(t, f.write(0, allRandom, 0))
		for ; f.write(b, allRandom, wire.FlagPlaced).Status != status.NoSpace; b += fillerRun {
			if b > f.blocks {
				t.Fatalf("thin: %v: it takes everything: %+v", thin, f.s.Usage())
			}
		}
		mustOK(t, ask(f.s, readOf(1, 0, 256, 0)))
		f.ver++
		mustOK(t, askStepping(t, f.s, &f.now, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: uint32(f.blocks / 2), Version: f.ver}))
		f.rest()
		if r := mustOK(t, f.write(f.blocks/2, allRandom, 0)); r.Room() != wire.RoomNew || figures(f.s) != "" {
			t.Errorf("thin: %v: after a trim: %+v", thin, f.s.Usage())
		}
	}
}

// Another program fills the file system after the store has compressed its data.
func TestThinStoreKeepsTheSpaceThatItSaves(t *testing.T) {
	d := newThin(t, formatSegments(t, 400), 400)
	f := newFiller(t, d)
	f.s.SetRoomBelow(0)
	for ; f.blocks < 6000; f.blocks += fillerRun {
		mustOK(t, f.write(f.blocks, halfRandom, 0))
	}
	if f.rest(); f.s.occupied() > f.s.live*3/4 {
		t.Fatalf("%+v", f.s.Usage())
	}
	d.room = len(d.has)
	for b := ids.Block(0); b < f.blocks; b += fillerRun {
		if needs, _ := f.needsRoom(b); needs {
			t.Fatalf("block %d needs room: %+v", b, f.s.Usage())
		}
		mustOK(t, f.write(b, allRandom, 0))
	}
}

func TestHeldBackSpaceIsLeftToThickVolumes(t *testing.T) {
	f := newFiller(t, formatSegments(t, 100))
	held := f.s.capacity / 4
	f.s.HoldBack(held * blockBytes)
	f.fill(halfRandom)
	b, room, needs := ids.Block(0), wire.RoomNew, false
	for ; !needs || room.For(false) <= wire.RoomShadow; b += fillerRun {
		mustOK(t, f.write(b, allRandom, wire.FlagPlaced))
		needs, room = f.needsRoom(b + fillerRun)
	}
	if left := f.s.dataLimit() - f.s.occupied(); room.For(true) != wire.RoomShadow || left+2*fillerRun < held || f.s.Usage().RoomBytes > 0 {
		t.Errorf("%d of %d blocks are left, with room %d: %+v", left, held, room>>12, f.s.Usage())
	}
}
