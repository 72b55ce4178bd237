package store

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// sparseStore is a store whose data is in extents of a few blocks, one in each page, so that little data has a
// large index.
type sparseStore struct {
	t      *testing.T
	d      *disk.Mem
	cfg    Config // its Disk, if set, wraps d
	fill   Fill
	s      *Store
	now    time.Duration
	rng    *rand.Rand
	blocks int    // of an extent
	tagged uint64 // encrypted or 0
	ver    ids.Version
	want   []state // of the first block of each extent
}

func newSparse(t *testing.T, d *disk.Mem, blocks int, cfg Config) *sparseStore {
	x := &sparseStore{t: t, d: d, cfg: cfg, blocks: blocks, rng: rand.New(rand.NewPCG(1, 2))}
	x.cfg.BootID = testBoot
	x.open()
	return x
}

func (x *sparseStore) open() {
	x.t.Helper()
	cfg := x.cfg
	if cfg.Disk == nil {
		cfg.Disk = x.d
	}
	s, err := Open(cfg)
	if err != nil {
		x.t.Fatal(err)
	}
	if x.s = s; s.Incarnation() != 1 {
		x.t.Fatal(s.Usage().Note)
	}
	s.SetFill(x.fill)
}

func (x *sparseStore) step(n int) {
	for range n {
		x.now += 2 * time.Second
		x.s.Step(x.now)
	}
}

func (x *sparseStore) ask(q wire.Request) *wire.Reply {
	x.t.Helper()
	return askStepping(x.t, x.s, &x.now, q)
}

// extentAt returns where extent i begins.
func extentAt(i int) (ids.ChunkID, ids.Block) {
	return ids.ChunkID(1 + i/chunkPages), ids.Block(i % chunkPages * pageBlocks)
}

// change writes or trims an extent, which may be the one after the last. It returns the state that it has
// asked for.
func (x *sparseStore) change(i int, kind wire.EntryKind) (state, *wire.Reply) {
	x.t.Helper()
	x.ver++
	c, b := extentAt(i)
	to := state{kind, x.ver, uint64(x.ver)*pageBlocks | x.tagged}
	q := wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Block: b, Count: uint32(x.blocks), Version: x.ver}
	if kind == wire.EntryData {
		q = put(c, b, x.blocks, x.ver, to.val)
	}
	r := x.ask(q)
	if r.Status == status.OK && i == len(x.want) {
		x.want = append(x.want, to)
	} else if r.Status == status.OK {
		x.want[i] = to
	}
	return to, r
}

func (x *sparseStore) write(i int) *wire.Reply {
	x.t.Helper()
	_, r := x.change(i, wire.EntryData)
	return r
}

func (x *sparseStore) trim(i int) {
	x.t.Helper()
	_, r := x.change(i, wire.EntryZero)
	mustOK(x.t, r)
}

// add writes n new extents.
func (x *sparseStore) add(n int) {
	x.t.Helper()
	for range n {
		mustOK(x.t, x.write(len(x.want)))
	}
}

// fillUp adds extents until the store refuses one.
func (x *sparseStore) fillUp() {
	x.t.Helper()
	for {
		if r := x.write(len(x.want)); r.Status == status.NoSpace {
			return
		} else if mustOK(x.t, r); len(x.want)%16 == 0 {
			x.step(1)
		}
	}
}

// overwrite writes n random extents, with a Step after every few.
func (x *sparseStore) overwrite(n, few int) {
	x.t.Helper()
	for i := range n {
		if mustOK(x.t, x.write(x.rng.IntN(len(x.want)))); i%few == few-1 {
			x.step(1)
		}
	}
}

// differs returns how an extent differs from a state, or "".
func (x *sparseStore) differs(i int, want state) string {
	x.t.Helper()
	c, b := extentAt(i)
	r := mustOK(x.t, x.ask(readOf(c, b, uint32(x.blocks), 0)))
	for j, e := range r.Entries {
		if why := compare(state{want.kind, want.ver, want.val + uint64(j)}, e, r.Data[j*blockBytes:][:blockBytes]); why != "" {
			return fmt.Sprintf("block %d of extent %d: %s", j, i, why)
		}
	}
	return ""
}

func (x *sparseStore) verify() {
	x.t.Helper()
	for i, want := range x.want {
		if why := x.differs(i, want); why != "" {
			x.t.Fatal(why)
		}
	}
	if why := figures(x.s); why != "" {
		x.t.Fatal(why)
	}
}

// checkpoint takes one checkpoint.
func (x *sparseStore) checkpoint() {
	x.t.Helper()
	x.until("a checkpoint may begin", x.s.mayCheckpoint)
	x.s.beginCheckpoint()
	x.until("the checkpoint has ended", func() bool { return !x.s.Checkpointing() })
}

// until calls Step until a condition holds.
func (x *sparseStore) until(what string, done func() bool) {
	x.t.Helper()
	for i := 0; !done(); i++ {
		if x.step(1); i == 200 {
			x.t.Fatalf("it never happens that %s: %+v", what, x.s.Usage())
		}
	}
}

// evictAll merges all regions, writes them and empties the cache.
func (x *sparseStore) evictAll() {
	x.t.Helper()
	limit := x.s.idx.limit
	x.s.LimitMemory(1, 1<<30)
	x.until("the index has left memory", func() bool { return x.s.idx.memory() == 0 })
	x.checkpoint()
	x.s.LimitMemory(uint64(limit), 1<<30)
}

// indexIO is a disk that records the reads of index segments, and counts the other ones.
type indexIO struct {
	*disk.Mem
	s      *Store
	index  []disk.Op
	others int
}

func (d *indexIO) Submit(op *disk.Op) {
	if op.Kind == disk.Read && op.Off >= offset(logStart) && d.s.segOf(uint64(op.Off/blockBytes)).state == segIndex {
		d.index = append(d.index, *op)
	} else if op.Kind == disk.Read {
		d.others++
	}
	d.Mem.Submit(op)
}

func (x *sparseStore) watch() *indexIO {
	d := &indexIO{Mem: x.d, s: x.s}
	x.s.disk, x.s.now = d, nil
	return d
}

// A miss reads the blocks of its page, not those of its region.
func TestMissIsOneSmallDirectRead(t *testing.T) {
	x := newSparse(t, formatSegments(t, 80), 40, Config{})
	x.tagged = encrypted
	x.add(regionPages)
	x.evictAll()
	if size := x.s.chunkOf(1, 1, 0).regions[0].blob.size; size < 6*blockBytes {
		t.Fatalf("the region has only %d bytes", size)
	}
	for i := range x.want {
		d := x.watch()
		c, b := extentAt(i)
		mustOK(t, x.ask(readOf(c, b, 1, 0)))
		mustOK(t, x.ask(readOf(c, b+1, 1, 0)))
		if len(d.index) != 1 || d.others != 2 || !d.index[0].Direct || len(d.index[0].Bufs[0]) > 2*blockBytes {
			t.Fatalf("two reads in page %d cause %d reads of the index and %d others, or a large or buffered one", i, len(d.index), d.others)
		}
	}
}

// Compaction meets records that are dead in the stored pages, records that a delta has replaced, and live ones.
func TestCompactionFetchesNoPage(t *testing.T) {
	x := newSparse(t, formatSegments(t, 200), 4, Config{})
	x.add(256)
	for i := 0; i < len(x.want); i += 16 {
		for j := 2; j < 16; j++ {
			mustOK(t, x.write(i+j))
		}
	}
	x.s.compact.reading = true // holds compaction back
	x.evictAll()
	x.s.compact.reading = false
	for i := 0; i < len(x.want); i += 16 {
		mustOK(t, x.write(i+1))
	}
	d, before := x.watch(), x.s.Usage()
	for range 60 {
		x.s.defrag.quiet = 0 // an idle store would fetch the pages of its deltas
		x.step(1)
	}
	if u := x.s.Usage(); u.CopiedBytes-before.CopiedBytes < 48*blockBytes || u.DebtBytes > before.DebtBytes/2 || len(d.index) > 0 || u.IndexMisses != before.IndexMisses {
		t.Errorf("%d reads of the index between %+v and %+v", len(d.index), before, u)
	}
	x.verify()
}

func TestIndexMemoryStaysWithinItsSetting(t *testing.T) {
	const limit = 32 << 10
	for _, tagged := range []uint64{0, encrypted} {
		x := newSparse(t, formatSegments(t, 200), 8, Config{IndexBytes: limit})
		x.tagged = tagged
		for i := range 1500 {
			if i < 500 {
				x.add(1)
			} else if n := x.rng.IntN(len(x.want)); i%4 > 0 {
				mustOK(t, x.write(n))
			} else if why := x.differs(n, x.want[n]); why != "" {
				t.Fatal(why)
			}
			if i%50 == 0 {
				x.step(1)
			}
			if held := x.s.idx.memory(); held > limit {
				t.Fatalf("after request %d the index takes %d bytes", i, held)
			}
		}
		x.checkpoint()
		x.open()
		if held := x.s.Usage().IndexBytes; held > limit {
			t.Errorf("after a kill the index takes %d bytes", held)
		}
		if x.verify(); x.s.Usage().IndexMisses < uint64(len(x.want))/2 {
			t.Errorf("the index fits into its memory: %+v", x.s.Usage())
		}
	}
}

// A trim takes few bytes of the log, but one delta for each block, and the replay merges none.
func TestReplayOfTrimsStaysWithinMemory(t *testing.T) {
	const limit = 4 << 20
	p := newPaged(t, 0, limit)
	p.checkpoint()
	p.s.cfg.CheckpointBytes = 0
	for c := range ids.ChunkID(4096 / chunkPages) {
		var qs []*wire.Request
		for n := range ids.Block(chunkPages) {
			qs = append(qs, &wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c + 1, Block: n * pageBlocks, Count: pageBlocks - 1, Version: 1})
		}
		p.s.Submit(qs, newInbox())
		p.step(1)
	}
	if p.reopen(testBoot); p.s.idx.existing != 4096 || p.s.idx.deltaMemory > limit {
		t.Errorf("the deltas of %d pages take %d bytes", p.s.idx.existing, p.s.idx.deltaMemory)
	}
}

// The index of a full store gets little memory, so it is merged all the time.
func TestFullStoreKeepsTakingOverwrites(t *testing.T) {
	rounds := 8
	if testing.Short() {
		rounds = 2
	}
	for name, c := range map[string]struct {
		segments  int64
		percent   int
		tagged    uint64
		stepEvery int
	}{
		"default":         {40, 0, 0, 10},
		"smallest":        {minSegments, 0, encrypted, 10},
		"85 %":            {60, MaxFillPercent, 0, 10},
		"85 % with tags":  {60, MaxFillPercent, encrypted, 10},
		"few ticks, tags": {40, MaxFillPercent, encrypted, 1 << 30},
	} {
		t.Run(name, func(t *testing.T) {
			x := newSparse(t, formatSegments(t, c.segments), 8, Config{IndexBytes: 4 << 10})
			x.tagged, x.fill = c.tagged, Fill{Percent: c.percent, ReserveBytes: blockBytes}
			x.s.SetFill(x.fill)
			x.fillUp()
			if u := x.s.Usage(); u.LiveBytes < u.CapacityBytes*3/4 {
				t.Fatalf("it is full too early: %+v", u)
			}
			for range rounds {
				most := 0
				for range len(x.want)/10 + 1 {
					x.overwrite(10, c.stepEvery)
					most = max(most, len(x.s.area.segs))
				}
				if c.stepEvery == 10 && most > 3 {
					t.Errorf("an index that fits into one segment has taken %d", most)
				}
				x.open()
			}
			x.verify()
		})
	}
}

// Merges between two ticks fill the free segments with garbage. Only a checkpoint frees it, so they must leave
// room for one.
func TestMergesLeaveRoomForACheckpoint(t *testing.T) {
	for _, segment := range []int64{testSeg, 1 << 20} {
		d := disk.NewMem(offset(logStart) + 14*segment)
		if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: segment}); err != nil {
			t.Fatal(err)
		}
		x := newSparse(t, d, 32, Config{IndexBytes: 100})
		x.tagged = encrypted
		x.fillUp()
		x.step(10)
		for range 600 {
			x.ver++
			x.s.Submit([]*wire.Request{{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: 100, Count: 10, Version: x.ver}}, newInbox())
		}
		if len(x.s.area.segs) < 4 || len(x.s.free) >= reserveWrites {
			t.Fatalf("the index has taken %d segments and left %d: the test shows nothing", len(x.s.area.segs), len(x.s.free))
		}
		x.overwrite(10, 1)
		x.verify()
	}
}

// An idle store stops writing.
func TestIndexComesToRest(t *testing.T) {
	x := newSparse(t, formatSegments(t, 80), 8, Config{IndexBytes: 4 << 10})
	x.tagged = encrypted
	x.add(200)
	x.overwrite(400, 1<<30)
	before := x.s.Usage()
	x.step(100)
	ops := x.d.Ops()
	if x.step(50); x.d.Ops() != ops || !x.s.Resting() || len(x.s.area.segs) > 2 || before.IndexWrittenBytes < 3*testSeg {
		t.Errorf("%d more operations, and %d index segments, between %+v and %+v", x.d.Ops()-ops, len(x.s.area.segs), before, x.s.Usage())
	}
}

// growable is a disk whose end is hidden at first.
type growable struct {
	*disk.Mem
	size int64
}

func (d *growable) Size() int64 { return d.size }

// The checkpoint from before the growth stays valid, and the index then uses the new segments.
func TestIndexInAGrowingStore(t *testing.T) {
	for _, online := range []bool{false, true} {
		d := &growable{disk.NewMem(offset(logStart) + 48*testSeg), offset(logStart) + 16*testSeg}
		if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
			t.Fatal(err)
		}
		x := newSparse(t, d.Mem, 8, Config{Disk: d, IndexBytes: 4 << 10})
		x.tagged = encrypted
		x.fillUp()
		x.checkpoint()
		small := len(x.want)
		x.cfg.Rebuilding = func(int, int) { t.Fatalf("online %v: the index is rebuilt", online) }
		var err error
		if d.size = d.Mem.Size(); online {
			_, _, err = x.s.Grow(func() error { x.overwrite(1, 1); return nil })
		} else if err = x.s.Close(); err == nil {
			_, _, err = Grow(d)
			x.open()
		}
		if err != nil {
			t.Fatal(err)
		}
		x.fillUp()
		for i := 0; x.s.area.open == nil || x.s.area.open.n < 16; i++ {
			if x.overwrite(10, 10); i == 100 {
				t.Fatalf("online %v: the index stays in the old segments", online)
			}
		}
		x.evictAll()
		x.open()
		if x.verify(); len(x.want) < 3*small || formats(t, d.Mem) != [2]uint32{formatIndex, formatIndex} {
			t.Errorf("online %v: it has grown from %d to %d extents, with the formats %d", online, small, len(x.want), formats(t, d.Mem))
		}
	}
}
