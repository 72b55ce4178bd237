package store

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// compressAll compresses every block of volume 1 that shrinks, and frees the originals.
func compressAll(t testing.TB, s *Store) {
	t.Helper()
	hurryCompressor(s)
	s.Step(s.stepped)
	var out outbox
	s.mu.Lock()
	err := s.newSegment()
	s.proceed(&out)
	s.unlock(&out)
	if err != nil {
		t.Fatal(err)
	}
	for range 20 {
		s.mu.Lock()
		if i := slices.IndexFunc(s.segs, func(g *segment) bool { return g.state == segClosed && min(g.untried, g.live) > 0 }); i >= 0 && s.compressor.victim == nil {
			s.compressor.begin(s.segs[i])
			s.compressor.gen, s.compressor.again = s.segs[i].gen, false
		}
		s.mu.Unlock()
		s.Step(s.stepped + time.Second)
	}
}

// mixedBlocks is the size of the chunk that writeMixed writes.
const mixedBlocks = 120

// writeMixed writes blocks of every compressibility, and returns the model.
func writeMixed(t testing.TB, s *Store) model {
	m := model{}
	for b := ids.Block(0); b < mixedBlocks; b += 30 {
		ver, val := ids.MakeVersion(1, uint64(b+1)), noisy+uint64(b)
		mustOK(t, ask(s, put(1, b, 30, ver, val)))
		for i := range ids.Block(30) {
			m[blockID{1, b + i}] = state{wire.EntryData, ver, val + uint64(i)}
		}
	}
	return m
}

func compressedStore(t testing.TB) (*disk.Mem, *Store, model) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	m := writeMixed(t, s)
	compressAll(t, s)
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
	return d, s, m
}

func readAsStored(s *Store, first ids.Block, n uint32) *wire.Reply {
	return ask(s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagRaw | wire.FlagCompressed, Volume: 1, Epoch: 9, Chunk: 1, Block: first, Count: n})
}

// sizes returns the compressed size of each of the first blocks, or 0.
func sizes(t testing.TB, s *Store, n uint32) (out []uint8) {
	for _, e := range mustOK(t, readAsStored(s, 0, n)).Entries {
		out = append(out, e.Size)
	}
	return out
}

// firstCompressed returns the first compressed block, and where it is.
func firstCompressed(t testing.TB, s *Store) (b ids.Block, off int64, size int) {
	b = ids.Block(slices.IndexFunc(sizes(t, s, mixedBlocks), func(size uint8) bool { return size > 0 }))
	c := s.chunkOf(1, 1, 0)
	e, _, _ := s.idx.peek(c, b)
	at, _ := s.idx.placeOf(c, b)
	off, size = s.onDisk(e.loc, at)
	return b, off, size
}

// batchBefore returns the disk block of the batch that holds a byte.
func batchBefore(t testing.TB, d disk.Disk, off int64) (int64, []byte, batchHead) {
	b := make([]byte, blockBytes)
	for off = off / blockBytes * blockBytes; ; off -= blockBytes {
		if err := disk.ReadAt(d, b, off); err != nil {
			t.Fatal(err)
		}
		if h, ok := parseBatch(b); ok {
			return off, b, h
		}
	}
}

func compressedBatch(t testing.TB) []byte {
	d, s, _ := compressedStore(t)
	_, off, _ := firstCompressed(t, s)
	_, b, _ := batchBefore(t, d, off)
	return b
}

func wantBlocksWithinBatch(t *testing.T, b []byte, h *batchHead) {
	s := newStore(Config{}, super{segBlocks: 1 << 16, segments: 1})
	h.at = logStart
	err := s.eachLogged(append(b, make([]byte, offset(uint32(h.blocks)))...), h, func(r *logged) error {
		for i := uint32(0); r.kind == kindData && i < r.count; i++ {
			if r.intact(i); !r.compressed() || s.segOf(r.loc+uint64(i)) != s.segs[0] {
				t.Fatal("a block is not compressed, or not in its segment")
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// FuzzDecompress checks that any bytes are rejected or fill one block, and that any block survives compression.
func FuzzDecompress(f *testing.F) {
	for v := range uint64(8) {
		f.Add(compress(nil, blockOf(noisy+v)))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		block := make([]byte, blockBytes)
		if !Decompress(block, in) {
			copy(block, in)
		}
		again := make([]byte, blockBytes)
		if c := compress(nil, block); len(c) > 0 && (!placeAt(0, len(c)).valid() || len(c)%wire.CompressedUnit != 0 || !Decompress(again, c) || !bytes.Equal(again, block)) {
			t.Fatalf("a block comes back changed from %d bytes", len(c))
		}
	})
}

func TestCompressionChangesNothingThatGatewaysSee(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	m := writeMixed(t, s)
	queries := func(s *Store) (out []*wire.Reply) {
		for _, k := range []wire.Kind{wire.List, wire.Digest, wire.Newer, wire.Stat, wire.Read} {
			out = append(out, mustOK(t, ask(s, wire.Request{Kind: k, Flags: wire.FlagEntries, Volume: 1, Chunk: 1, Count: mixedBlocks, Limit: 1 << 62})))
		}
		return out
	}
	before := queries(s)
	compressAll(t, s)
	if u, all := s.Usage(), sizes(t, s, mixedBlocks); u.OccupiedBytes > u.LiveBytes*3/4 || u.BacklogBytes > 0 || !slices.Contains(all, 0) {
		t.Fatalf("%+v, with blocks of the sizes %v", u, all)
	}
	cache, err := blockcache.New(8 << 20)
	if err != nil {
		t.Fatal(err)
	}
	cached, err := Open(Config{Disk: d.Crash(1, 100), BootID: testBoot, Cache: cache})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []*Store{s, cached, cached, cached} {
		verify(t, s, m, 0, "compressed")
		for i, r := range queries(s) {
			if was := before[i]; !slices.Equal(r.Entries, was.Entries) || !slices.Equal(r.Digests, was.Digests) || r.Count64 != was.Count64 || !bytes.Equal(r.Data, was.Data) {
				t.Errorf("the reply to %s has changed", r.Kind)
			}
		}
	}
}

// The target takes format 7 by itself, and verifies the blocks without decoding them.
func TestCopyStaysCompressed(t *testing.T) {
	_, from, m := compressedStore(t)
	r := mustOK(t, readAsStored(from, 0, mixedBlocks))
	if len(r.Data) > mixedBlocks*blockBytes*3/4 {
		t.Errorf("the copy has %d bytes", len(r.Data))
	}
	d := formatMem(t)
	to, now := open(t, d, testBoot), time.Duration(0)
	install := wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: 1 << 62, Entries: r.Entries, Data: r.Data}
	b, _, _ := firstCompressed(t, from)
	for what, change := range map[string]func(*wire.Request){
		"data":    func(q *wire.Request) { q.Data[int(b)*blockBytes+20] ^= 1 },
		"sum":     func(q *wire.Request) { q.Entries[b].Sum++ },
		"version": func(q *wire.Request) { q.Entries[b].Version++ },
		"address": func(q *wire.Request) { q.Entries[b].Block += 1000 },
	} {
		q := install
		q.Entries, q.Data = slices.Clone(q.Entries), slices.Clone(q.Data)
		if change(&q); askStepping(t, to, &now, q).Status != status.Corrupt {
			t.Errorf("a compressed block with another %s is installed", what)
		}
	}
	mustOK(t, askStepping(t, to, &now, install))
	to = open(t, d.Crash(1, 100), testBoot)
	verify(t, to, m, 0, "copied")
	if formats(t, d) != [2]uint32{formatEras, formatEras} || !slices.Equal(sizes(t, to, mixedBlocks), sizes(t, from, mixedBlocks)) || to.saved != from.saved {
		t.Errorf("the copy has the formats %v, and saves %d of %d bytes", formats(t, d), to.saved, from.saved)
	}
}

func TestMergeKeepsBlocksCompressed(t *testing.T) {
	_, s, m := compressedStore(t)
	saved := s.saved
	mustOK(t, ask(s, layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1})))
	now := s.stepped
	mustOK(t, askStepping(t, s, &now, wire.Request{Kind: wire.Merge, Volume: 1, Chunk: 1}))
	r := mustOK(t, ask(s, wire.Request{Kind: wire.Read, Flags: wire.FlagEntries, Volume: 1, Chunk: 1, Layer: 1, Count: mixedBlocks}))
	for b := range ids.Block(mixedBlocks) {
		if why := compare(m[blockID{1, b}], r.Entries[b], r.Data[b*blockBytes:][:blockBytes]); why != "" {
			t.Fatalf("block %d: %s", b, why)
		}
	}
	if why := figures(s); why != "" || s.saved != saved {
		t.Errorf("it saves %d of %d bytes; %s", s.saved, saved, why)
	}
}

// A range of both forms is put in order once.
func TestDefragmentOrdersBothForms(t *testing.T) {
	s := open(t, largeMem(t), testBoot)
	values := make([]uint64, raggedBlocks)
	for n, b := range rand.New(rand.NewPCG(3, 4)).Perm(raggedBlocks) {
		values[b] = noisy + uint64(n)
		mustOK(t, ask(s, put(1, ids.Block(b), 1, ids.MakeVersion(1, uint64(n+1)), values[b])))
	}
	compressAll(t, s)
	saved, moved := s.saved, [2]uint64{}
	for round := range moved {
		s.defrag.credit = 10 * raggedBlocks
		readInOrder(s)
		steps(s, 30)
		moved[round] = s.defrag.moved
	}
	data := mustOK(t, ask(s, readOf(1, 0, raggedBlocks, 0))).Data
	for b, v := range values {
		if !bytes.Equal(data[b*blockBytes:][:blockBytes], blockOf(v)) {
			t.Fatalf("block %d is wrong", b)
		}
	}
	if moved != [2]uint64{raggedBlocks, raggedBlocks} || s.saved != saved || saved == 0 {
		t.Errorf("after two rounds it has moved %v blocks, and saves %d of %d bytes", moved, s.saved, saved)
	}
}

// Whichever byte flips, only that block is lost. It is reported, survives compaction, and can be repaired.
func TestDamagedCompressedBlock(t *testing.T) {
	intact, s, m := compressedStore(t)
	b, off, size := firstCompressed(t, s)
	for _, at := range []int{0, 4, 5, frameStart, frameStart + 6, size / 2, size - 1} {
		d := intact.Crash(1, 100)
		s := open(t, d, testBoot)
		d.Flip(off+int64(at), 3)
		if rep, err := Inspect(d, nil); err != nil || len(rep.Damage) != 1 || rep.BlocksVerified != mixedBlocks-1 {
			t.Fatalf("byte %d: an inspection finds %q, %v", at, rep.Damage, err)
		}
		if st := scrub(t, s, 0); st.BadBlocks != 1 {
			t.Fatalf("byte %d: %+v", at, st)
		}
		g := s.segOf(uint64(off / blockBytes))
		s.compact.begin(g)
		g.pins.Add(1)
		steps(s, 10)
		s = open(t, d.Crash(1, 100), testBoot)
		if bad := s.BadBlocks(); g.live > 0 || s.Incarnation() != 1 {
			t.Fatalf("byte %d: %d blocks have not moved; incarnation %d; bad blocks %v", at, g.live, s.Incarnation(), bad)
		}
		for _, r := range []*wire.Reply{ask(s, readOf(1, 0, mixedBlocks, 0)), readAsStored(s, 0, mixedBlocks)} {
			if r.Status != status.Corrupt || r.Block != b {
				t.Fatalf("byte %d: a read returns %v", at, r.Err())
			}
		}
		good := put(1, b, 1, m[blockID{1, b}].ver, m[blockID{1, b}].val)
		mustOK(t, ask(s, wire.Request{Kind: wire.Install, Flags: wire.FlagRepair, Volume: 1, Chunk: 1, Data: good.Data,
			Entries: []wire.Entry{{Block: b, Kind: wire.EntryData, Version: good.Version, Sum: good.Sums[0]}}}))
		verify(t, s, m, 0, "repaired")
	}
}

func TestScrubRewritesCompressedBatch(t *testing.T) {
	d, s, m := compressedStore(t)
	_, off, _ := firstCompressed(t, s)
	head, _, _ := batchBefore(t, d, off)
	saved := s.saved
	d.Flip(head+100, 1)
	if st := scrub(t, s, 0); st.BadHeads != 1 || st.BadBlocks != 0 || s.saved != saved {
		t.Fatalf("%+v; it saves %d of %d bytes", st, s.saved, saved)
	}
	rep, err := Inspect(d, nil) // it uses no checkpoint
	if err != nil || len(rep.Damage) > 0 || rep.BlocksVerified != mixedBlocks {
		t.Fatalf("%d blocks, %q, %v", rep.BlocksVerified, rep.Damage, err)
	}
	verify(t, s, m, 0, "rewritten")
}

// A gap that is longer than a window is rewritten in parts, and a block may lie in two of them.
func TestScrubRewritesCompressedBlocksAcrossWindows(t *testing.T) {
	const blocks = 4000
	d := disk.NewMem(logStart*blockBytes + 16*8<<20)
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: 8 << 20}); err != nil {
		t.Fatal(err)
	}
	s := open(t, d, testBoot)
	for b := ids.Block(0); b < blocks; b += 500 {
		mustOK(t, ask(s, putWith(b, 500, ids.Version(b+1), halfRandom)))
	}
	compressAll(t, s)
	g := slices.MaxFunc(s.segs, func(a, b *segment) int { return int(a.saved) - int(b.saved) })
	b := make([]byte, blockBytes)
	for at := range g.tail {
		if err := disk.ReadAt(d, b, offset(s.locate(g, at))); err != nil {
			t.Fatal(err)
		}
		if h, ok := parseBatch(b); ok && h.start > 0 && h.flags == 0 {
			d.Flip(offset(h.at)+100, 1)
		}
	}
	scrub(t, s, 0)
	if rep, err := Inspect(d, nil); err != nil || len(rep.Damage) > 0 || rep.BlocksVerified != blocks {
		t.Fatalf("%d blocks, %q, %v", rep.BlocksVerified, rep.Damage, err)
	}
}

// A power loss may keep any part of a compressed batch. The originals then still count.
func TestTornCompressedBatch(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	m := writeMixed(t, s)
	hurryCompressor(s)
	s.Compress(nil)
	s.Step(0)
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
	var out outbox
	hurryCompressor(s)
	s.mu.Lock()
	s.compressor.tick(&out)
	s.unlock(&out)
	_, off, _ := firstCompressed(t, s)
	head, _, h := batchBefore(t, d, off)
	if h.lsn <= s.durable {
		t.Fatal("the batch is durable")
	}
	for lost := head / disk.SectorBytes; lost < (head+offset(1+uint32(h.blocks)))/disk.SectorBytes; lost += 3 {
		after := open(t, d.CrashKeeping(func(sector int64) bool { return sector != lost }), "boot-2")
		if verify(t, after, m, 0, "torn"); after.Incarnation() != 1 {
			t.Fatalf("a torn sector counts as damage: %s", after.note)
		}
	}
}

func TestOfflineReadsCompressedBlocks(t *testing.T) {
	d, _, m := compressedStore(t)
	o, err := OpenOffline(d)
	if err == nil {
		err = o.Select([]ids.VolumeID{1})
	}
	found, peeked := make([]Located, mixedBlocks), &wire.Request{Volume: 1, Chunk: 1, Count: mixedBlocks, Into: make([]byte, mixedBlocks*blockBytes)}
	if err != nil || o.Locate(1, 1, map[ids.LayerID]bool{0: true}, 0, found) != nil || Peek(d, []*wire.Request{peeked}) != nil {
		t.Fatal(err)
	}
	for i, l := range found {
		block, want := make([]byte, blockBytes), blockOf(m[blockID{1, l.Block}].val)
		if err := disk.ReadAt(d, block[:l.Bytes()], l.Offset); err != nil || l.Size > 0 && !Decompress(block, block[:l.Bytes()]) {
			t.Fatalf("block %d cannot be read: %v", i, err)
		}
		if !bytes.Equal(block, want) || !bytes.Equal(peeked.Into[i*blockBytes:][:blockBytes], want) {
			t.Fatalf("block %d is wrong", i)
		}
	}
}

// compressedFixture opens a store with the blocks of writeMixed: compressed ones in stored pages, in deltas, and in
// the log after the checkpoint.
func compressedFixture(t testing.TB) *Store {
	s, err := Open(Config{Disk: unpack(t, "testdata/format7-compressed.gz"), BootID: "boot-2", Rebuilding: func(int, int) { t.Fatal("the checkpoint is not used") }})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// The fixture also guards against a zstd library that no longer reads what an earlier version wrote.
func TestOpenCompressedStoreOfFormat7(t *testing.T) {
	s := compressedFixture(t)
	if s.idx.stored == 0 || s.allChunks()[0].regions[0].places == nil || s.Usage().ReplayedBytes == 0 {
		t.Error("it lacks a stored page, compressed deltas or a log to replay")
	}
	verify(t, s, writeMixed(t, open(t, formatMem(t), testBoot)), 0, "as it came")
	if why, u := figures(s), s.Usage(); why != "" || u.OccupiedBytes > u.LiveBytes*3/4 {
		t.Errorf("%+v; %s", u, why)
	}
	if rep, err := Inspect(unpack(t, "testdata/format7-compressed.gz"), nil); err != nil || len(rep.Damage) > 0 || rep.BlocksVerified != mixedBlocks {
		t.Errorf("%+v, %v", rep, err)
	}
}
