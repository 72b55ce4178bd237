package store

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func setFormat(d disk.Disk, format uint32) error {
	p, _, err := readSuper(d)
	if err != nil {
		return err
	}
	p.format = format
	return errors.Join(p.write(d, 0), p.write(d, 1))
}

// newOld returns a store that writes a log of format 3, because it keeps its index off the disk. See stopOld.
func newOld(t *testing.T, d *disk.Mem, blocks int, wrapped disk.Disk) *sparseStore {
	x := newSparse(t, d, blocks, Config{Disk: wrapped})
	x.tagged, x.s.idx.serving = encrypted, false
	return x
}

// stopOld leaves the store of newOld as an old release would after a kill, with a checkpoint outside the disk.
// The next open migrates it, with far too little memory for its index.
func (x *sparseStore) stopOld() {
	x.t.Helper()
	if _, err := x.s.append(&record{kind: kindRoot, volume: 9, chunk: x.s.lsn - 1, version: 77, layer: 1, block: 5}, 0); err != nil {
		x.t.Fatal(err)
	}
	mustOK(x.t, x.ask(wire.Request{Kind: wire.Flush, Volume: 1}))
	if err := setFormat(x.d, 3); err != nil || len(x.s.area.segs) > 0 {
		x.t.Fatalf("%d index segments: %v", len(x.s.area.segs), err)
	}
	x.cfg.Migrate, x.cfg.IndexBytes = true, 4<<10
}

func newUsedOld(t *testing.T) *sparseStore {
	x := newOld(t, formatSegments(t, 24), 4, nil)
	x.add(80)
	x.overwrite(40, 10)
	x.trim(3)
	x.stopOld()
	return x
}

func image(t *testing.T, d disk.Disk, from int64) []byte {
	t.Helper()
	b := make([]byte, d.Size()-from)
	if err := disk.ReadAt(d, b, from); err != nil {
		t.Fatal(err)
	}
	return b
}

// wantMigrated checks that the store takes a checkpoint, and then opens from it without Config.Migrate.
func (x *sparseStore) wantMigrated() {
	x.t.Helper()
	x.until("it has a checkpoint", func() bool { return len(x.s.roots) > 0 && !x.s.Checkpointing() })
	x.cfg.Migrate, x.cfg.Rebuilding = false, func(int, int) { x.t.Fatal("the index is rebuilt again") }
	x.open()
	x.verify()
	if got := formats(x.t, x.d); got != [2]uint32{formatIndex, formatIndex} {
		x.t.Fatalf("formats %d", got)
	}
}

func TestOldStoreChangesOnlyByMigration(t *testing.T) {
	x := newUsedOld(t)
	x.d.Flip(30, 1) // an Open would repair it
	before := image(t, x.d, 0)
	if _, err := Open(Config{Disk: x.d, BootID: testBoot}); err != ErrOldFormat {
		t.Errorf("without Migrate: %v", err)
	}
	if l, err := ReadLabel(x.d); err != nil || !l.OldFormat {
		t.Errorf("label %+v: %v", l, err)
	}
	if rep, err := Inspect(x.d, nil); err != nil || rep.FormatVersion != 3 || len(rep.Checkpoints) != 1 || rep.Checkpoints[0].Pages != 1<<32|5 {
		t.Errorf("%+v: %v", rep, err)
	}
	o, err := OpenOffline(x.d)
	found := make([]Located, 1)
	if err != nil || errors.Join(o.Select([]ids.VolumeID{1}), o.Locate(1, 1, map[ids.LayerID]bool{0: true}, 0, found)) != nil || found[0].Version != x.want[0].ver {
		t.Errorf("offline: %+v, %v", found, err)
	}
	if !bytes.Equal(image(t, x.d, 0), before) {
		t.Error("the disk has changed")
	}
	if x.open(); x.s.ChecksumErrors() != 0 {
		t.Error("the missing index counts as damage")
	}
	x.wantMigrated()
}

// The cuts last until the first checkpoint is durable. Either superblock may have been damaged before.
func TestPowerCutAtEveryOperationOfTheMigration(t *testing.T) {
	old, seen := newUsedOld(t), map[[2]uint32]bool{}
	log := image(t, old.d, offset(logStart))
	for damaged := range int64(3) {
		for cut := 1; damaged == 2 || cut < 8; cut++ {
			d := old.d.Crash(1, 100)
			if damaged < 2 {
				d.Flip(damaged*blockBytes+30, 1)
			}
			d.CutAt(cut)
			cfg := old.cfg
			cfg.Disk = d
			if s, err := Open(cfg); err == nil {
				if steps(s, 3); !s.Usage().Failed && len(s.roots) > 0 {
					break
				}
			}
			for seed, keep := range []int{0, 50, 100} {
				x := *old
				x.d, x.cfg.BootID = d.Crash(uint64(3*cut+seed), keep), "boot-2"
				f := formats(t, x.d)
				if seen[f] = true; (f[0] == 3 || f[1] == 3) && !bytes.Equal(image(t, x.d, offset(logStart)), log) {
					t.Fatalf("cut %d: the log has changed, with the formats %d", cut, f)
				}
				x.open()
				x.wantMigrated()
			}
		}
	}
	for _, f := range [][2]uint32{{3, 3}, {6, 3}, {0, 3}, {3, 6}, {6, 0}, {6, 6}} {
		if !seen[f] {
			t.Errorf("no cut left the formats %d, only %v", f, seen)
		}
	}
}

// badSuper cannot read a superblock: until it is written, or if lasting, ever.
type badSuper struct {
	*disk.Mem
	copy            int64
	lasting, healed bool
}

func (d *badSuper) Submit(op *disk.Op) {
	if from, to := extent(op); from < (d.copy+1)*blockBytes && to > d.copy*blockBytes {
		if d.healed = d.healed || op.Kind == disk.Write && !d.lasting; op.Kind == disk.Read && !d.healed {
			op.Done(syscall.EIO)
			return
		}
	}
	d.Mem.Submit(op)
}

func TestMigrationWithAnUnreadableSuperblock(t *testing.T) {
	old := newUsedOld(t)
	for _, bad := range []badSuper{{copy: 0}, {copy: 1}, {copy: 0, lasting: true}, {copy: 1, lasting: true}} {
		x := *old
		x.d = old.d.Crash(1, 100)
		bad.Mem, x.cfg.Disk = x.d, &bad
		x.open()
		x.wantMigrated()
	}
}

// 1.2.0 had raised the superblocks, and was still moving the index.
func TestInterruptedMoveIsCompleted(t *testing.T) {
	x := newUsedOld(t)
	if err := setFormat(x.d, formatIndex); err != nil {
		t.Fatal(err)
	}
	x.cfg.Migrate = false
	x.open()
	x.wantMigrated()
}

func (x *sparseStore) overwriteOrRefuse(n int) {
	x.t.Helper()
	for range n {
		if r := x.write(x.rng.IntN(len(x.want))); r.Status != status.NoSpace {
			mustOK(x.t, r)
		}
	}
}

// A store without room for its index opens again and again, is read, refuses what it cannot take, and is emptied.
func TestMigrationOfAFullStore(t *testing.T) {
	for _, c := range []struct{ segments, room, blocks int }{{minSegments, minSegments, 4}, {13, 13, 4}, {20, 20, 1}, {80, 24, 4}, {80, 24, 1}, {80, 40, 32}} {
		for _, opens := range []int{0, 3} {
			t.Run(fmt.Sprint(c, opens), func(t *testing.T) {
				m := formatSegments(t, int64(c.segments))
				thin := newThin(t, m, c.room)
				x := newOld(t, m, c.blocks, thin)
				x.fillUp()
				x.overwriteOrRefuse(10 * opens)
				if x.stopOld(); c.blocks == 32 { // the rebuild needs no runs, so it frees no segment again
					x.cfg.IndexBytes = 44 * int64(x.s.live)
				}
				if c.room < c.segments && opens == 0 { // only its first free segment has space, which Open needs
					for _, g := range x.s.free {
						thin.Submit(&disk.Op{Kind: disk.Discard, Off: offset(x.s.base(g)), Len: testSeg, Done: func(error) {}})
					}
					thin.has[int64(slices.IndexFunc(x.s.segs, func(g *segment) bool { return g.state == segFree }))] = true
					thin.room = len(thin.has)
				}
				for range opens + 1 {
					x.open()
					x.verify()
					x.step(3)
				}
				x.overwriteOrRefuse(100)
				x.verify()
				if c.room < c.segments && opens == 0 { // it has no segment to log a trim in
					thin.room += reserveSystem + 1
				}
				for i := range x.want {
					x.trim(i)
				}
				x.step(50)
				mustOK(t, x.write(0))
				x.wantMigrated()
			})
		}
	}
}
