// This file fills compressing stores through the engine, beyond what they could hold uncompressed.

package sim

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	crowdStart = 2 * volumeBytes
	runBytes   = 16 * ids.BlockSize
)

// crowd is a cluster whose stores all compress, and a guest that writes runs of blocks beyond the workload's.
type crowd struct {
	*world
	t       *testing.T
	runs    []uint64 // their values
	writes  uint64
	slowest time.Duration // of the requests that have succeeded
}

func newCrowd(t *testing.T, sh shape) *crowd {
	sh.replicas, sh.flushes, sh.size = 3, 9, crowdStart+32<<20
	c := &crowd{world: newWorld(Config{Seed: uint64(envInt("CAIRN_SIM_SEED", 1)), Faults: []Fault{}, Steps: 1000, Compress: true, shape: &sh}), t: t}
	t.Cleanup(c.endProcesses)
	c.load.stopped = true
	for i := range c.nodes {
		c.compression.stores[i] = storeSettings{role: lazy, switchAt: notPlanned}
	}
	c.boot()
	c.converge("at the start")
	return c
}

func (c *crowd) check() {
	c.t.Helper()
	if c.failed != nil {
		c.t.Fatalf("%s at %v: %s", c.failed.Guarantee, c.failed.At, c.failed.Text)
	}
}

func (c *crowd) wait(d time.Duration) {
	c.t.Helper()
	until := c.now + d
	c.expect("time has passed", func() bool { return c.now > until })
	c.check()
}

func (c *crowd) do(o *volume.Op, run int) status.Kind {
	c.t.Helper()
	c.check()
	got, began := status.Unknown, c.now
	o.Off, o.User = crowdStart+uint64(run)*runBytes, func(k status.Kind) { got = k }
	c.operator.serving().step(&volume.Submit{Ops: []*volume.Op{o}})
	c.expect("a request is answered", func() bool { return got != status.Unknown })
	if c.check(); got == status.OK {
		c.slowest = max(c.slowest, c.now-began)
	} else if got != status.NoSpace || o.Kind != volume.OpWrite {
		c.t.Fatalf("a request of kind %d for run %d fails: %s\n%s", o.Kind, run, got, c.picture())
	}
	return got
}

// write writes a run, and returns false if there is no space for it.
func (c *crowd) write(run int, values func(uint64) uint64) bool {
	c.t.Helper()
	c.writes++
	o := &volume.Op{Kind: volume.OpWrite, Len: runBytes, Data: make([]byte, runBytes)}
	fill(o.Data, values(c.writes))
	if c.wait(2 * ms); c.do(o, run) != status.OK {
		return false
	}
	if run == len(c.runs) {
		c.runs = append(c.runs, 0)
	}
	c.runs[run] = values(c.writes)
	return true
}

// fillUp adds runs until that fails, even after the compressors have had time.
func (c *crowd) fillUp(values func(uint64) uint64) {
	c.t.Helper()
	for c.write(len(c.runs), values) {
		for c.write(len(c.runs), values) {
		}
		c.wait(2 * time.Second)
	}
}

// overwrite makes runs random, and returns the first for which there is no space.
func (c *crowd) overwrite(end int) (run int) {
	c.t.Helper()
	for run < end && c.write(run, randomValue) {
		run++
	}
	return run
}

// verify reads all runs, and makes the checks that end a seed.
func (c *crowd) verify() {
	c.t.Helper()
	got, want := make([]byte, runBytes), make([]byte, runBytes)
	for run, value := range c.runs {
		c.do(&volume.Op{Kind: volume.OpRead, Len: runBytes, Data: got}, run)
		if fill(want, value); !bytes.Equal(got, want) {
			c.t.Fatalf("run %d does not have value %d", run, value)
		}
	}
	c.converge("at the end")
	c.world.check.equal()
	c.compression.checkAtRest()
	c.check()
}

// wantNoExclusion checks that all members have always been in sync.
func (c *crowd) wantNoExclusion() {
	c.t.Helper()
	for _, cmd := range c.meta.log {
		if change := cmd.GetChangeMembers(); change != nil {
			c.t.Fatalf("the members have changed: %v", change)
		}
	}
}

func (c *crowd) usage() store.Usage { return c.nodes[0].store.Usage() }

func TestFullStoresSurviveDataThatStopsCompressing(t *testing.T) {
	c := newCrowd(t, shape{hosts: 3, grace: time.Hour})
	c.fillUp(tinyValue)
	if u := c.usage(); !u.Overcommitted {
		t.Fatalf("%+v", u)
	}
	refused := c.overwrite(len(c.runs))
	if refused == 0 || refused == len(c.runs) || c.reached["overwrite needs room"] == 0 {
		t.Fatalf("%d of %d runs were overwritten: %+v", refused, len(c.runs), c.usage())
	}
	if c.overwrite(refused) != refused {
		t.Errorf("there is no space to overwrite uncompressed blocks: %+v", c.usage())
	}
	c.verify()
	kept := int(c.usage().UsableBytes / runBytes)
	c.do(&volume.Op{Kind: volume.OpTrim, Len: uint64(len(c.runs)-kept) * runBytes}, kept)
	clear(c.runs[kept:])
	if c.wait(2 * time.Second); c.overwrite(kept) != kept {
		t.Errorf("a trim has not made room: %+v", c.usage())
	}
	c.verify()
	c.wantNoExclusion()
}

// The stores are full, but could hold their data uncompressed.
func TestFullStoresThatAreNotOvercommittedTakeEveryOverwrite(t *testing.T) {
	for _, byMemory := range []bool{false, true} {
		c := newCrowd(t, shape{hosts: 3, grace: time.Hour})
		for len(c.runs) < int(c.usage().UsableBytes/runBytes/2) && c.write(len(c.runs), tinyValue) {
		}
		c.wait(2 * time.Second)
		for _, n := range c.nodes {
			if u := n.store.Usage(); byMemory {
				n.store.LimitMemory(uint64(n.indexPlan.bytes), u.DirectoryBytes)
			}
		}
		c.fillUp(randomValue)
		if u := c.usage(); u.OccupiedBytes == u.LiveBytes || u.RoomByMemory != byMemory || u.Overcommitted {
			t.Fatalf("by memory: %v: %+v", byMemory, u)
		}
		if run := c.overwrite(len(c.runs)); run < len(c.runs) {
			t.Fatalf("by memory: %v: no space for run %d: %+v", byMemory, run, c.usage())
		}
		c.verify()
	}
}

// Thin volumes overcommit the stores, and their data then stops compressing. All replicas of the thick volume
// still have the space that was held back for it.
func TestThickVolumeOnOvercommittedStores(t *testing.T) {
	const runs = 32
	c := newCrowd(t, shape{hosts: 3, grace: time.Hour, thick: true})
	for run := 0; run < runs; run += chunkBytes / runBytes { // places the chunks
		c.do(&volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, run)
	}
	for i, n := range c.nodes {
		n.store.HoldBack(runs * runBytes)
		b := &ballast{n: n, volume: firstBallast + ids.VolumeID(i), values: tinyValue}
		c.faults.ballasts = append(c.faults.ballasts, b)
		for c.thinWrite(b, b.next, wire.RoomNew) {
			b.next += runBytes / ids.BlockSize
		}
		b.values = randomValue
		for at := uint64(0); at < b.next && c.thinWrite(b, at, wire.RoomShadow); at += runBytes / ids.BlockSize {
		}
		if u := n.store.Usage(); !u.Overcommitted || u.RoomBytes > 0 {
			t.Fatalf("%+v", u)
		}
	}
	for _, values := range []func(uint64) uint64{tinyValue, randomValue} {
		for run := range runs - 1 { // the thin volume's last write has taken one
			if !c.write(run, values) {
				t.Fatalf("no space for run %d: %+v", run, c.usage())
			}
		}
		c.wait(2 * time.Second)
	}
	c.verify()
	c.wantNoExclusion()
}

// thinWrite writes a run of a ballast, and reports whether its store then has some room for thin volumes.
func (c *crowd) thinWrite(b *ballast, first uint64, need wire.Room) bool {
	var got replySink
	c.writes++
	b.n.store.Submit([]*wire.Request{b.write(first, runBytes/ids.BlockSize, ids.Version(c.writes))}, &got)
	c.expect("a store answers", func() bool { return len(got) > 0 })
	c.wait(nodeStepEvery)
	return got[0].Status == status.OK && got[0].Room().For(false) <= need
}

// One store reads slowly, so that writes outrun its compressor.
func TestWaitForTheCompressorExcludesNoReplica(t *testing.T) {
	const delay = 30 * ms
	c := newCrowd(t, shape{hosts: 3, grace: time.Hour, largeDisks: true})
	c.nodes[0].disk.sick = sickness{kind: slowReads, until: time.Hour, delay: delay}
	for _, n := range c.nodes {
		n.store.LimitMemory(1<<20, 1<<20) // no write waits for the index
	}
	for len(c.runs) < int(c.usage().UsableBytes*8/5/runBytes) { // the data compresses 1.8 : 1
		if !c.write(len(c.runs), anyValue) {
			t.Fatalf("no space for run %d: %+v", len(c.runs), c.usage())
		}
	}
	if c.slowest < delay/2 {
		t.Errorf("no write has waited: the slowest took %v", c.slowest)
	}
	c.wantNoExclusion()
	c.verify()
}

// The new store is as large as the lost one, does not compress, and has format 6.
func TestStoreWithThreeTimesItsCapacityIsRebuilt(t *testing.T) {
	c := newCrowd(t, shape{hosts: 4, grace: time.Second})
	spare := c.nodes[3]
	c.compression.stores[spare.index].role = oldFormat
	c.operator.drain(spare, true)
	c.wait(time.Second)
	c.fillUp(tinyValue)
	if u := c.usage(); u.LiveBytes < u.UsableBytes*29/10 {
		t.Fatalf("%+v", u)
	}
	c.operator.drain(spare, false)
	c.wait(2 * time.Second)
	lost := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n.host != c.operator.serving().g.host })]
	before := lost.store.Usage()
	lost.ruined = true
	lost.powerLoss(0)
	c.converge("after a store was lost")
	c.expect("the store is rebuilt", func() bool { return spare.store.Usage().LiveBytes == before.LiveBytes && c.healthy() })
	c.verify()
	c.t.Logf("%+v", spare.store.Usage())
}
