package store

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func formatOld(t *testing.T, segments int64) *disk.Mem {
	d := disk.NewMem(offset(logStart) + segments*testSeg)
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg, ExternalIndex: true}); err != nil {
		t.Fatal(err)
	}
	return d
}

// finishMove waits for the move, and checks that the store then opens from its own checkpoint.
func (x *sparseStore) finishMove() {
	x.t.Helper()
	x.s.MoveIndex()
	x.until("the index has moved", func() bool { return !x.s.UsesPages() })
	if u := x.s.Usage(); u.IndexMove != "" || u.IndexMoveBlocked || u.IndexDiskBytes == 0 {
		x.t.Fatalf("after the move: %+v", u)
	}
	x.cfg.Pages, x.cfg.Rebuilding = nil, func(int, int) { x.t.Fatal("the index is rebuilt after the move") }
	x.open()
	x.verify()
}

// moveUnderIO changes extents until the index has moved or the disk fails. It returns the states that each
// extent has had since the last flush.
func (x *sparseStore) moveUnderIO() (may [][]state) {
	flushed := func() {
		may = nil
		for _, s := range x.want {
			may = append(may, []state{s})
		}
	}
	flushed()
	x.s.MoveIndex()
	for n := 0; n < 3 || x.s.UsesPages(); n++ {
		for _, kind := range []wire.EntryKind{wire.EntryData, wire.EntryZero, wire.EntryData} {
			i := x.rng.IntN(len(x.want))
			to, r := x.change(i, kind)
			if may[i] = append(may[i], to); r.Status != status.OK {
				return may
			}
		}
		if x.step(1); n%2 == 0 && x.ask(wire.Request{Kind: wire.Flush, Volume: 1}).Status == status.OK {
			flushed()
		}
	}
	return may
}

// Flushed data survives, the next Open has a checkpoint in one place or the other, and the move ends.
func TestPowerCutAtEveryOperationOfTheMove(t *testing.T) {
	pages := newMemPages()
	old := newSparse(t, formatOld(t, 24), 1, Config{Pages: pages, IndexBytes: 1000})
	old.add(40)
	old.tagged = encrypted
	old.add(40)
	old.evictAll()
	old.overwrite(10, 1<<30)
	if err := old.s.Close(); err != nil {
		t.Fatal(err)
	}
	phases := map[[2]bool]int{}
	for cut := 1; ; cut++ {
		pages := pages.crash(1, 100, false)
		x := newSparse(t, old.d.Crash(1, 100), 1, Config{Pages: pages, IndexBytes: 1000})
		x.want, x.ver, x.tagged = slices.Clone(old.want), old.ver, encrypted
		x.d.CutAt(x.d.Ops() + cut)
		may := x.moveUnderIO()
		if !x.s.Usage().Failed {
			break
		}
		for _, keep := range []int{0, 50, 100} {
			y := *x
			y.d, y.want, y.cfg.BootID, y.cfg.Pages = x.d.Crash(uint64(cut), keep), slices.Clone(x.want), "boot-2", pages.crash(uint64(cut), 100, false)
			y.cfg.Rebuilding = func(int, int) { t.Fatalf("cut %d: the index is rebuilt", cut) }
			y.open()
			phases[[2]bool{y.s.super.format == formatIndex, y.s.UsesPages()}]++
			for i := range may {
				k := slices.IndexFunc(may[i], func(s state) bool { return y.differs(i, s) == "" })
				if k < 0 {
					t.Fatalf("cut %d, keeping %d %%: %s", cut, keep, y.differs(i, may[i][0]))
				}
				y.want[i] = may[i][k]
			}
			if keep == 50 {
				y.finishMove()
			}
		}
	}
	if len(phases) != 3 {
		t.Errorf("not every phase was cut: %v", phases)
	}
}

func TestStoreTooFullToMove(t *testing.T) {
	for name, c := range map[string]struct {
		segments int64
		room     int
		needs    string
	}{
		"the store":       {13, 13, "MiB less data in the store"},
		"its file system": {80, 40, "of free space in the file system"},
	} {
		t.Run(name, func(t *testing.T) {
			m := formatOld(t, c.segments)
			d := newThin(t, m, c.room)
			x := newSparse(t, m, 4, Config{Disk: d, Pages: newMemPages(), IndexBytes: 1000})
			x.fillUp()
			x.s.MoveIndex()
			x.step(5)
			if c.room == int(c.segments) {
				x.overwrite(100, 10)
			}
			x.verify()
			if u := x.s.Usage(); !u.IndexMoveBlocked || !strings.Contains(u.IndexMove, c.needs) || formats(t, m) != [2]uint32{formatPlain, formatPlain} {
				t.Fatalf("formats %d: %+v", formats(t, m), u)
			}
			for i := range len(x.want) * 3 / 4 {
				x.trim(i)
			}
			x.finishMove()
		})
	}
}

// A store learns that its file system has space again only when it allocates a segment, and it allocates none
// while it has enough free ones. Those are enough for the index too.
func TestMoveAfterADropOnAFullFileSystem(t *testing.T) {
	m := formatOld(t, 80)
	x := newSparse(t, m, 32, Config{Disk: newThin(t, m, 40), Pages: newMemPages(), IndexBytes: 1000})
	x.fillUp()
	mustOK(t, x.ask(wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 1}))
	x.want = nil
	x.until("the store has its free segments", x.s.stocked)
	x.finishMove()
}

func TestMoveAsksForEnoughOfTheFileSystem(t *testing.T) {
	m := formatOld(t, 80)
	d := newThin(t, m, 40)
	const deficit = 30 // segments of the headroom that other files have taken
	x := newSparse(t, m, 32, Config{Disk: d, Pages: newMemPages(), IndexBytes: 1000, Deficit: func() uint64 { return deficit * testSeg }})
	x.fillUp()
	x.s.MoveIndex()
	x.step(20)
	lacks := x.s.moveLacks()
	if u := x.s.Usage(); !u.IndexMoveBlocked || !strings.Contains(u.IndexMove, ids.FormatSize((lacks+1<<20-1)>>20<<20)) {
		t.Fatalf("%d bytes are lacking: %+v", lacks, u)
	}
	d.room += int(lacks/testSeg) - deficit
	x.finishMove()
}

// The fullest store that may move its index still takes overwrites afterwards.
func TestStoreThatBarelyMoves(t *testing.T) {
	for _, segments := range []int64{minSegments, 14, 20} {
		x := newSparse(t, formatOld(t, segments), 4, Config{Pages: newMemPages(), IndexBytes: 1000})
		x.tagged = encrypted
		x.fillUp()
		x.s.MoveIndex()
		for x.s.Usage().IndexMoveBlocked {
			x.trim(len(x.want) - 1)
			x.want = x.want[:len(x.want)-1]
		}
		x.finishMove()
		x.overwrite(3*len(x.want), 10)
		x.verify()
	}
}
