package gateway

import (
	"bytes"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// cloneChain changes the last clone of a chain at random, and models its content by one byte for each block.
type cloneChain struct {
	*rig
	rng       *rand.Rand
	v         *Volume
	blocks    []byte            // 0 for a hole
	snapshots map[string][]byte // by VOLUME@NAME
	own       []string          // the names of the snapshots of v
	names     int
}

const (
	chainChunk  = 256 // blocks
	chainBlocks = 3 * chainChunk
)

func (c *cloneChain) run(v *Volume, op *volume.Op) {
	c.t.Helper()
	if k := v.do(c.patience(), op); k != status.OK {
		c.t.Fatalf("operation %d on %s: %v", op.Kind, v.name, k)
	}
}

// check compares the data and the holes of v with a model. A flatten copies the zeros next to data,
// so unless exact is set, zeros may count as data.
func (c *cloneChain) check(v *Volume, model []byte, exact bool) {
	c.t.Helper()
	n := uint64(len(model)) * ids.BlockSize
	read := &volume.Op{Kind: volume.OpRead, Len: n, Data: make([]byte, n)}
	c.run(v, read)
	first := c.rng.IntN(2) * c.rng.IntN(len(model))
	off := uint64(first) * ids.BlockSize
	states := bytes.Repeat([]byte{0xee}, len(model)-first)
	c.run(v, &volume.Op{Kind: volume.OpRead, Off: off, Len: n - off, States: states})
	for i, s := range states {
		b := first + i
		got, want := read.Data[b*ids.BlockSize], model[b]
		if got != want || s > volume.BlockHole || s == volume.BlockHole && want != 0 || exact && s == volume.BlockData && want == 0 {
			c.t.Fatalf("block %d of %s should read %d; it reads %d and has the state %d", b, v.name, want, got, s)
		}
	}
}

func (c *cloneChain) change(kind volume.OpKind, most int) {
	first := c.rng.IntN(len(c.blocks))
	part := c.blocks[first:min(first+1+c.rng.IntN(most), len(c.blocks))]
	op := &volume.Op{Kind: kind, Off: uint64(first) * ids.BlockSize, Len: uint64(len(part)) * ids.BlockSize}
	value := byte(0)
	if kind == volume.OpWrite {
		value = byte(1 + c.rng.IntN(255))
		op.Data = bytes.Repeat([]byte{value}, int(op.Len))
	}
	c.run(c.v, op)
	allocated := c.v.allocatedChunks()
	for i := range part {
		if kind != volume.OpTrim || slices.Contains(allocated, ids.ChunkIndex((first+i)/chainChunk)) { // elsewhere a trim does nothing
			part[i] = value
		}
	}
}

func (v *Volume) allocatedChunks() []ids.ChunkIndex {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Chunks()
}

func (c *cloneChain) newName() string {
	c.names++
	return fmt.Sprint("n", c.names)
}

func (c *cloneChain) takeSnapshot() string {
	name := c.newName()
	c.snapshotOf(c.v.name, name)
	c.own, c.snapshots[ids.SnapshotName(c.v.name, name)] = append(c.own, name), slices.Clone(c.blocks)
	return name
}

// mergeSnapshot deletes one of the volume's snapshots.
func (c *cloneChain) mergeSnapshot() {
	i := c.rng.IntN(len(c.own))
	c.meta.ok(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: c.v.name, Name: c.own[i]}}})
	c.must(c.g.Reclaim(c.patience(), c.v.name))
	delete(c.snapshots, ids.SnapshotName(c.v.name, c.own[i]))
	c.own = slices.Delete(c.own, i, i+1)
}

// cutTail shrinks the volume, and either undoes that or makes it final and grows the volume again.
func (c *cloneChain) cutTail(final bool) {
	keep := chainChunk * (1 + c.rng.IntN(2))
	c.must(c.g.Shrink(c.patience(), c.v.name, ShrinkRequest{Bytes: uint64(keep) * ids.BlockSize, DiscardTail: true, KeepSeconds: 86400}))
	c.check(c.v, c.blocks[:keep], true)
	c.meta.ok(&pb.Command{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: c.v.name, Forget: final}}})
	if final {
		c.meta.ok(&pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: c.v.name, SizeBytes: chainBlocks * ids.BlockSize}}})
		clear(c.blocks[keep:])
	}
	c.must(c.v.refresh(c.patience()))
}

func (c *cloneChain) clone(wrappedBy string) {
	op := &pb.CloneVolume{Volume: c.v.name, Snapshot: c.takeSnapshot(), Name: c.newName(), WrappedBy: wrappedBy}
	c.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: op}})
	c.v, c.own = c.attachNamed(op.Name), nil
}

// In a chain of clones and in its snapshots, exactly the blocks that hold no data are holes. The chain has
// trims, zeroings, merges and shrinks, and is encrypted from some clone on.
func TestHolesMatchReadsThroughClones(t *testing.T) {
	for seed := range uint64(5) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			c := &cloneChain{rig: newRig(t, "", state.Format), rng: rand.New(rand.NewPCG(seed, 0)), blocks: make([]byte, chainBlocks), snapshots: map[string][]byte{}}
			c.meta.ok(&pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "v", SizeBytes: chainBlocks * ids.BlockSize}}})
			c.advanceClock()
			c.v = c.attach()
			for depth := range uint64(4) {
				for range 12 {
					switch k := c.rng.IntN(10); {
					case k < 4:
						c.change(volume.OpWrite, 40)
					case k < 6:
						c.change(volume.OpTrim, 200)
					case k < 7:
						c.change(volume.OpZero, 100)
					case k < 9 && len(c.own) < 2:
						c.takeSnapshot()
					case len(c.own) > 0:
						c.mergeSnapshot()
					}
				}
				c.check(c.v, c.blocks, true)
				c.clone(map[bool]string{true: "old"}[depth == seed])
				if k := c.rng.IntN(3); k > 0 {
					c.cutTail(k == 1)
				}
				c.check(c.v, c.blocks, true)
			}
			for name, model := range c.snapshots {
				view, err := c.g.Show(c.patience(), name)
				c.must(err)
				c.check(view, model, true)
			}
			c.must(c.g.Flatten(c.patience(), c.v.name, nil))
			c.check(c.v, c.blocks, false)
		})
	}
}

// A flatten neither reads nor allocates where the parent has only holes or trimmed blocks.
func TestFlattenSkipsHoles(t *testing.T) {
	r := newRig(t, "", state.Format)
	v := r.attach()
	r.write(v, 3, 7)
	r.write(v, tailBlock, 8)
	if k := r.do(v, volume.OpTrim, tailBlock, nil); k != status.OK {
		t.Fatal(k)
	}
	r.snapshot("s")
	r.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "s", Name: "c"}}})
	c := r.attachNamed("c")
	var chunksRead atomic.Uint64 // a bit for each ID
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		if q.Kind == wire.Read && q.Flags&(wire.FlagFrozen|wire.FlagNoData) == wire.FlagFrozen {
			chunksRead.Or(1 << q.Chunk)
		}
		return status.OK
	}})
	r.must(r.g.Flatten(r.patience(), "c", nil))
	if chunks := c.allocatedChunks(); bits.OnesCount64(chunksRead.Load()) != 1 || len(chunks) != 1 {
		t.Errorf("it read the parent's chunks %b, and allocated the chunks %v", chunksRead.Load(), chunks)
	}
	r.expect(c, 3, 7)
	r.expect(c, tailBlock, 0)
}
