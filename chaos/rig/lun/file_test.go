// This file tests what disk.File promises about durability, on a drive that loses power.

package lun_test

import (
	"bytes"
	"crypto/rand"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/internal/loop"
)

// onLoop calls f on an event loop, as a host does with its requests.
func onLoop(t *testing.T, f func()) {
	l, err := loop.For("volume")
	must(t, err)
	l.NewTask().Run(f)
}

func offLoop(_ *testing.T, f func()) { f() }

// commit is a way to write a block.
type commit struct {
	run           func(*testing.T, func())
	durable, sync bool
}

// survives writes new content to the drive's first block, and reports whether it is there after a power cut.
func (c commit) survives(t *testing.T, d *drive) bool {
	f, err := disk.Open(d.path())
	must(t, err)
	do := func(op disk.Op) {
		done := make(chan error, 1)
		op.Done = func(err error) { done <- err }
		c.run(t, func() { f.Submit(&op) })
		must(t, <-done)
	}
	data, got := disk.Aligned(disk.Align), disk.Aligned(disk.Align)
	copy(data, rand.Text())
	if do(disk.Op{Kind: disk.Write, Direct: true, Durable: c.durable, Bufs: [][]byte{data}}); c.sync {
		do(disk.Op{Kind: disk.Sync})
	}
	d.cutPower()
	must(t, f.Close())
	d.detach()
	d.attach()
	f, err = disk.Open(d.path())
	must(t, err)
	must(t, disk.ReadAt(f, got, 0), f.Close())
	return bytes.Equal(got, data)
}

// A durable write survives a power cut, and so does a write that a sync follows, whether an event loop or
// a worker performs them. A write with neither is lost, which shows that the drive does drop its cache.
func TestFileKeepsDurableWritesInPowerCut(t *testing.T) {
	onEachDrive(t, func(t *testing.T, d *drive) {
		if d.mkfs != nil {
			f, err := disk.Create(d.path(), 1<<20)
			must(t, err)
			// Overwrites need no commit of the file system's journal, which would flush the drive.
			must(t, disk.WriteAt(f, make([]byte, f.Size()), 0), disk.SyncAll(f), f.Close())
		}
		for name, c := range map[string]commit{
			"a durable write on a loop":      {run: onLoop, durable: true},
			"a durable write by a worker":    {run: offLoop, durable: true},
			"a write and a sync on a loop":   {run: onLoop, sync: true},
			"a write and a sync by a worker": {run: offLoop, sync: true},
		} {
			if !c.survives(t, d) {
				t.Errorf("the power cut has lost %s", name)
			}
		}
		for try := 1; (commit{run: onLoop}).survives(t, d); try++ { // any process may sync all file systems
			if try == 5 {
				t.Fatal("the drive keeps writes that were not flushed")
			}
		}
	})
}
