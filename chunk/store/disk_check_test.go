package store

import (
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
)

// dying fails every operation once it is dead.
type dying struct {
	*disk.Mem
	dead bool
}

func (d *dying) Submit(op *disk.Op) {
	if d.dead {
		op.Done(syscall.EIO)
		return
	}
	d.Mem.Submit(op)
}

func TestCheckDiskNoticesTheDeathOfAnEmptyStore(t *testing.T) {
	d := &dying{Mem: formatMem(t)}
	s := open(t, d, testBoot)
	s.CheckDisk(0)
	d.dead = true
	if s.CheckDisk(DiskCheckInterval); s.failed == nil {
		t.Error("the store has not stopped")
	}
}

func TestCheckDiskScrubsAnOverwrittenStore(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	s.CheckDisk(0)
	if s.CheckDisk(DiskCheckInterval); s.ScrubDue() {
		t.Fatal("a sound store is scrubbed")
	}
	d.Flip(100, 1)
	if s.CheckDisk(2 * DiskCheckInterval); !s.ScrubDue() {
		t.Error("no scrub is due")
	}
}
