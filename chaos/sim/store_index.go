// This file damages the indexes of stores, and checks that an index is rebuilt only if it was damaged.

package sim

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	// The layout of a store's disk, and the beginning of a segment that holds a part of its index.
	firstSegment = 16 * ids.BlockSize
	segmentBytes = segmentBlocks * ids.BlockSize
	indexMagic   = "CAIRNIDX"

	// One in so many checkpoints meets a crash. They are too short for the planned faults to hit.
	crashedCheckpoints = 16
	// One in so many disk operations during a checkpoint is followed by probeCheckpoint.
	probedOperations = 8

	// notPlanned is an operation that no run reaches.
	notPlanned = math.MaxInt
)

// indexPlan is what happens to the index of one node. Times are numbers of client operations.
type indexPlan struct {
	rng      *rand.Rand // a stream of its own, so that other choices do not depend on these
	bytes    int64      // of memory
	damageAt int
}

// indexState is what is known about the index of a node's current store.
type indexState struct {
	checkpointing bool      // at the last step
	checkpointed  *disk.Mem // the disk, if it has a durable checkpoint
	damaged       bool      // on purpose, and not rebuilt since
}

// drawIndexPlan mostly gives the index so little memory that the workload's few blocks cause merges and fetches.
func drawIndexPlan(w *world, node int) indexPlan {
	r := rand.New(rand.NewPCG(w.cfg.Seed, 1000+uint64(node)))
	p := indexPlan{rng: r, damageAt: notPlanned}
	p.bytes = []int64{1 << 10, 2 << 10, 8 << 10, 64 << 10}[r.IntN(4)]
	if at := r.IntN(w.cfg.Steps); r.IntN(4) == 0 && !w.shape.rot {
		p.damageAt = at
	}
	return p
}

// improvises reports whether faults may be added to the plan now. A scenario that a test has written gets none.
func (in *injector) improvises() bool {
	return !in.healed && len(in.plan) > 0 && (in.w.cfg.shape == nil || in.w.shape.sick)
}

// stepIndex runs after each step of the store. It returns false if it has ended the process.
func (n *node) stepIndex() bool {
	if n.store.IndexDamaged() {
		n.w.reached["store stopped by its index"]++
		if !n.mayLoseIndex() {
			n.w.violate("P3", "%s reports damage of its index that was not injected", n.name)
		}
		n.w.faults.replace(n)
		return false
	}
	x, busy := &n.indexState, n.store.Checkpointing()
	if x.checkpointing && !busy && !n.store.Usage().Failed {
		n.w.reached["index checkpoint on the disk"]++
		x.checkpointed = n.disk.mem
	}
	if busy && !x.checkpointing && n.indexPlan.rng.IntN(crashedCheckpoints) == 0 {
		n.crashSoon()
	}
	x.checkpointing = busy
	if x.checkpointed == n.disk.mem && n.w.load.begun >= n.indexPlan.damageAt && len(n.disk.pending) == 0 && n.w.faults.improvises() {
		n.indexPlan.damageAt = notPlanned
		n.damageIndex()
	}
	return true
}

// crashSoon kills the store or cuts its power during the next disk operations.
func (n *node) crashSoon() {
	r := n.indexPlan.rng
	f := Fault{Kind: []Kind{KillStore, PowerHost}[r.IntN(2)], Host: n.index, For: 100 * ms, Arg: r.Uint64N(1 << 40)}
	n.w.after(time.Duration(r.Int64N(int64(3*ms))), func() {
		if !n.w.faults.improvises() {
			return
		}
		busy := n.up() && n.store.Checkpointing()
		if n.w.faults.inject(f); busy && !n.up() {
			n.w.reached["index checkpoint interrupted"]++
		}
	})
}

// probeCheckpoint sometimes opens what a power loss would leave of a store that is taking a checkpoint. That must
// not need the whole log. It runs after each disk operation.
func (n *node) probeCheckpoint() {
	x, r, d := &n.indexState, n.indexPlan.rng, n.disk
	if !x.checkpointing || !n.up() || !n.store.Checkpointing() || n.mayLoseIndex() {
		return
	}
	if x.checkpointed != d.mem || r.IntN(probedOperations) > 0 {
		return
	}
	lost := map[int64]bool{} // the segments that lose their unsynced writes
	all := r.IntN(3) == 0
	for off := int64(firstSegment); off < d.Size(); off += segmentBytes {
		lost[off] = all || d.inIndex(off+ids.BlockSize)
	}
	left := d.mem.CrashKeeping(func(sector int64) bool {
		off := sector * disk.SectorBytes
		return !lost[off-(off-firstSegment)%segmentBytes]
	})
	wholeLog := false
	_, err := store.Open(store.Config{Disk: left, BootID: "probe", Rebuilding: func(_, _ int) { wholeLog = true }})
	if n.w.reached["index checkpoint probed"]++; err != nil {
		n.w.violate("P3", "%s would not open after a power loss: %v", n.name, err)
	} else if wholeLog {
		n.w.violate("P3", "%s would have no checkpoint of its index after a power loss", n.name)
	}
}

// damageIndex overwrites the content of all index segments. No disk operation may be pending, because the log
// might be about to replace the first block of one.
func (n *node) damageIndex() {
	n.w.note(n.name, "index damaged", func() string { return "" })
	n.indexState.damaged = true
	junk := bytes.Repeat([]byte{byte(n.indexPlan.rng.IntN(256))}, segmentBytes-ids.BlockSize)
	for off := int64(firstSegment); off < n.disk.Size(); off += segmentBytes {
		if !n.disk.inIndex(off + ids.BlockSize) {
			continue
		}
		if err := n.disk.direct(&disk.Op{Kind: disk.Write, Durable: true, Off: off + ids.BlockSize, Bufs: [][]byte{junk}}); err != nil {
			n.w.violate("sim", "cannot damage the index of %s: %v", n.name, err)
		}
	}
}

// exposeIndexDamage makes a store find the damage that it has not met yet, so that it does not stop during the
// final checks.
func (n *node) exposeIndexDamage() {
	if !n.indexState.damaged || n.w.failed != nil {
		return
	}
	if !n.w.runUntil(n.w.now+recoverWithin, func() bool { return n.up() && len(n.disk.pending) == 0 }) {
		n.w.violate("converge", "%s is down, or its disk is never idle: %s", n.name, n.w.picture())
	} else if n.indexState.damaged {
		n.damageIndex()
		n.w.faults.replace(n)
	}
}

// mayLoseIndex reports whether a fault may have made the store's index unusable.
func (n *node) mayLoseIndex() bool {
	return n.indexState.damaged || n.w.faults.rotten(n) || n.disk.sick.indexMisread
}

// openedIndex checks how Open has restored the index.
func (n *node) openedIndex(wholeLog bool) {
	x := &n.indexState
	x.checkpointing = false
	if !wholeLog || x.checkpointed != n.disk.mem {
		return
	}
	n.w.reached["index rebuilt"]++
	if !n.mayLoseIndex() {
		n.w.violate("P3", "%s has lost the checkpoint of its index, which was not damaged", n.name)
	}
	x.checkpointed, x.damaged = nil, false
}

// inIndex reports whether an offset is in an index segment, after its first block.
func (d *faultyDisk) inIndex(off int64) bool {
	within := (off - firstSegment) % segmentBytes
	var magic [len(indexMagic)]byte
	return within >= ids.BlockSize && d.mem.ReadNow(magic[:], off-within) && string(magic[:]) == indexMagic
}

func (d *faultyDisk) readsIndex(op *disk.Op) bool {
	return op.Kind == disk.Read && op.Direct && d.inIndex(op.Off)
}

// countFetch records the fetch of pages that were merged to the disk.
func (d *faultyDisk) countFetch() {
	reached := d.w.reached
	reached["index page read"]++
	if d.w.shape.sealed {
		reached["encrypted index page read"]++
	}
	if !d.sound() {
		reached["index page read from a sick disk"]++
	}
	if d.grown {
		reached["index page read from a grown store"]++
	}
}

// immediately calls f when no fetch of index pages is in flight. The fetches that f causes take no time, and
// do not fail.
func (n *node) immediately(f func()) {
	d := n.disk
	d.inspected = true
	d.completeNow(d.readsIndex)
	f()
	d.inspected = false
}

// completeNow completes the pending operations that match, and those that they cause.
func (d *faultyDisk) completeNow(match func(*disk.Op) bool) {
	for i := slices.IndexFunc(d.pending, match); i >= 0; i = slices.IndexFunc(d.pending, match) {
		op := d.pending[i]
		d.pending = slices.Delete(d.pending, i, i+1)
		op.Done(d.direct(op))
	}
}
