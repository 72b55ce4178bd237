package store

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
)

// formats returns the format of each superblock, or 0 for a damaged one.
func formats(t testing.TB, d disk.Disk) (out [2]uint32) {
	t.Helper()
	b := make([]byte, blockBytes)
	for i := range out {
		if err := disk.ReadAt(d, b, int64(i)*blockBytes); err != nil {
			t.Fatal(err)
		}
		if p, err := decodeSuper(b); err == nil {
			out[i] = p.format
		}
	}
	return out
}

// A power loss occurs after each disk operation of the format upgrade, with or without a previously damaged
// superblock.
func TestCrashDuringFormatUpgrade(t *testing.T) {
	between := 0
	for damaged := range int64(3) {
		for cut := 1; ; cut++ {
			x := newSparse(t, formatMem(t), 4, Config{})
			x.add(2)
			x.checkpoint()
			if damaged < 2 {
				x.d.Flip(damaged*blockBytes+30, 1)
			}
			x.d.CutAt(x.d.Ops() + cut)
			x.s.ExcludeOldReleases()
			if x.step(1); x.s.super.format == formatEras && !x.s.Usage().Failed {
				break
			}
			for seed, keep := range []int{0, 50, 50, 100} {
				y := *x
				y.d, y.cfg.BootID = x.d.Crash(uint64(4*cut+seed), keep), "boot-2"
				if f := formats(t, y.d); f[0] != f[1] && f[0] != 0 && f[1] != 0 {
					between++
				}
				y.open()
				if f := formats(t, y.d); f[0] != f[1] || f[0] == 0 {
					t.Fatalf("cut %d, %d %% kept: formats %d after an opening", cut, keep, f)
				}
				y.verify()
			}
		}
	}
	if between == 0 {
		t.Error("no crash was between the two copies")
	}
}

// lateWritesBelow holds the writes before an offset until they are released.
type lateWritesBelow struct {
	disk.Disk
	end  int64
	held []*disk.Op
}

func (d *lateWritesBelow) Submit(op *disk.Op) {
	if op.Kind == disk.Write && op.Off < d.end {
		d.held = append(d.held, op)
		return
	}
	d.Disk.Submit(op)
}

func (d *lateWritesBelow) release() {
	ops := d.held
	d.held = nil
	for _, op := range ops {
		d.Disk.Submit(op)
	}
}

// While the superblocks are being written, requests continue, and a scrub leaves the superblocks alone.
func TestFormatUpgradeDelaysNothing(t *testing.T) {
	late := &lateWritesBelow{Disk: formatMem(t), end: 2 * blockBytes}
	s := open(t, late, testBoot)
	s.ExcludeOldReleases()
	s.Step(0)
	mustOK(t, ask(s, put(1, 5, 1, 3, 7)))
	late.release() // the copies differ now
	if err := s.StartScrub(0, 1<<30); err != nil {
		t.Fatal(err)
	}
	steps(s, 20)
	if st := s.ScrubStatus(); len(late.held) != 1 || st.Running || st.Repaired != 0 {
		t.Fatalf("%d writes of superblocks, scrub %+v", len(late.held), st)
	}
	if late.release(); formats(t, late) != [2]uint32{formatEras, formatEras} {
		t.Errorf("formats %d", formats(t, late))
	}
}
