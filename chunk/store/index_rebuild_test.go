package store

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// newIndexed returns a store with a checkpoint, whose index is many times its memory.
func newIndexed(t *testing.T) *sparseStore {
	x := newSparse(t, formatSegments(t, 60), 4, Config{IndexBytes: 8 << 10})
	x.tagged = encrypted
	x.add(200)
	x.overwrite(100, 20)
	for i := 0; i < len(x.want); i += 7 {
		x.trim(i)
	}
	x.step(50) // until compaction has ended
	x.evictAll()
	return x
}

func TestDamagedIndexIsRebuilt(t *testing.T) {
	for name, c := range map[string]struct {
		harm   func(x *sparseStore)
		atOpen bool // otherwise a fetch finds it
	}{
		"page":     {func(x *sparseStore) { x.d.Flip(x.s.chunkOf(1, 1, 0).regions[0].blob.off+2, 1) }, false},
		"journal":  {func(x *sparseStore) { x.d.Flip(x.s.journal.pieces[0].off, 1) }, true},
		"manifest": {func(x *sparseStore) { x.d.Flip(x.s.roots[0].manifest.off, 1) }, true},
		"all segments": {func(x *sparseStore) {
			for _, g := range x.s.area.segs {
				if err := disk.WriteAt(x.d, make([]byte, testSeg), offset(x.s.base(g))); err != nil {
					x.t.Fatal(err)
				}
			}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			x := newIndexed(t)
			calls, total := 0, 0
			x.cfg.Rebuilding = func(done, of int) {
				if done != calls || total != 0 && of != total {
					t.Errorf("call %d reports %d of %d", calls, done, of)
				}
				calls, total = calls+1, of
			}
			c.harm(x)
			if x.open(); !c.atOpen {
				if r := x.ask(readOf(1, 0, pageBlocks, 0)); r.Status != status.Shutdown || !x.s.IndexDamaged() || calls > 0 {
					t.Fatalf("the read got %v, after %d reports of progress", r.Err(), calls)
				}
				x.open()
			}
			if calls < 10 || calls != total || x.s.IndexDamaged() || x.s.ChecksumErrors() != 1 || x.s.Usage().IndexBytes > uint64(x.cfg.IndexBytes) {
				t.Errorf("%d reports of progress for %d segments: %+v", calls, total, x.s.Usage())
			}
			wantWrittenOnce(t, x.s)
			x.verify()
			x.step(3)
			x.cfg.Rebuilding = func(int, int) { t.Fatal("it is rebuilt again") }
			x.open()
			x.verify()
		})
	}
}

// An Open that has to free segments does background work, which may find the damage. The caller learns of it as
// at any later time.
func TestDamageFoundWhileOpenFreesSegments(t *testing.T) {
	x := newSparse(t, formatSegments(t, 16), 4, Config{})
	x.add(10)
	mustOK(t, x.ask(put(9, 0, 1, 1, 1)))
	x.evictAll()
	page := x.s.chunkOf(1, 9, 0).regions[0].blob.off
	mustOK(t, x.ask(wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 9})) // the next Open has to fetch the page again
	x.d.Flip(page, 1)
	x.cfg.Disk = newThin(t, x.d, 3)
	if x.open(); !x.s.IndexDamaged() {
		t.Fatalf("the damage is not reported: %+v", x.s.Usage())
	}
	x.cfg.Disk = nil
	x.open()
	x.verify()
}

// wantWrittenOnce checks that the area of a store that was just rebuilt has all pages, and no garbage.
func wantWrittenOnce(t *testing.T, s *Store) {
	t.Helper()
	regions, writes, pageBytes := 0, 0, uint64(0)
	for _, c := range s.allChunks() {
		regions += len(c.regions)
	}
	for _, g := range s.area.segs {
		writes, pageBytes = writes+len(g.area.regions), pageBytes+uint64(g.area.pageBytes)
	}
	padding := uint64(len(s.area.segs)) * 5 * blockBytes // a header and four writes
	if writes != regions || s.idx.deltaMemory > 0 || s.areaBytes() > pageBytes+padding {
		t.Errorf("%d regions were written %d times, %d bytes of pages take %d, and %d bytes of deltas are left", regions, writes, pageBytes, s.areaBytes(), s.idx.deltaMemory)
	}
}

func TestPowerCutDuringRebuild(t *testing.T) {
	x := newIndexed(t)
	mustOK(t, x.ask(wire.Request{Kind: wire.Flush, Volume: 1}))
	x.d.Flip(x.s.roots[0].manifest.off, 1)
	damaged := x.d
	for cut := 1; ; cut++ {
		d := damaged.Crash(1, 100)
		d.CutAt(cut)
		if _, err := Open(Config{Disk: d, BootID: testBoot, IndexBytes: x.cfg.IndexBytes}); err == nil {
			if cut < 6 {
				t.Fatalf("the rebuild has only %d operations", cut-1)
			}
			return
		}
		x.d, x.cfg.BootID = d.Crash(uint64(cut), 50), "boot-2"
		x.open()
		x.verify()
	}
}

// The file system has no space beyond what the store already has.
func TestRebuildOnFullFileSystem(t *testing.T) {
	for _, memory := range []int64{4 << 10, 64 << 10} {
		m := formatSegments(t, 60)
		x := newSparse(t, m, 8, Config{Disk: newThin(t, m, 24), IndexBytes: memory})
		x.tagged = encrypted
		x.fillUp()
		x.checkpoint()
		x.d.Flip(x.s.roots[0].manifest.off, 1)
		if x.open(); len(x.s.roots) > 0 {
			t.Fatal("the checkpoint was used")
		}
		x.verify()
		for i := range len(x.want) / 2 {
			x.trim(i)
		}
		x.step(50)
		x.overwrite(20, 5)
		x.checkpoint()
		x.verify()
	}
}

func TestRebuildReportsProgressWhileItWritesPages(t *testing.T) {
	x := newIndexed(t)
	x.d.Flip(x.s.roots[0].manifest.off, 1)
	segments, last := len(x.s.segs)-x.s.Usage().FreeSegments, 0
	x.cfg.Rebuilding = func(done, _ int) { last = done }
	if x.open(); last <= segments {
		t.Errorf("the last report is of step %d, while the %d segments are still being read", last, segments)
	}
}

// A sector that stays bad would otherwise damage each new index.
func TestRebuildAvoidsTheSegmentsOfTheDamagedIndex(t *testing.T) {
	x := newIndexed(t)
	for round := range 3 {
		first := func() blob { return x.s.chunkOf(1, 1, 0).regions[0].blob }
		old := slices.Clone(x.s.area.segs)
		x.d.Flip(first().off+2, 1)
		x.ask(readOf(1, 0, pageBlocks, 0))
		if x.open(); slices.ContainsFunc(old, func(g *segment) bool { return g.n == x.s.segmentOf(first()).n }) {
			t.Fatalf("round %d: the pages are in a segment of the damaged index", round)
		}
		x.evictAll()
	}
}
