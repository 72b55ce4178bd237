package gateway

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// tailBlock is in the second chunk, which a shrink to one chunk cuts off.
const tailBlock = 300

// advanceClock sets the cluster's clock to the present, which expires the session.
func (r *rig) advanceClock() {
	r.meta.mu.Lock()
	state.Apply(r.meta.kv, &pb.Command{ClockNs: time.Now().UnixNano(), Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	r.meta.seq = 0
	r.meta.mu.Unlock()
}

// shrunkClone returns an attached clone whose origin has data in the part that was cut off.
func shrunkClone(t *testing.T) (*rig, *Volume) {
	r := newRig(t, "", state.Format)
	r.advanceClock()
	r.write(r.attach(), tailBlock, 7)
	r.snapshot("s")
	r.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "s", Name: "c"}}})
	c, err := r.g.Attach(r.patience(), "c", false)
	r.must(err)
	r.must(c.WaitServing(r.patience()))
	shrink := &pb.ShrinkVolume{VolumeId: uint64(c.id), Epoch: uint32(c.epoch), SizeBytes: 1 << 20, DiscardTail: true, KeepSeconds: 86400}
	r.meta.ok(&pb.Command{Op: &pb.Command_ShrinkVolume{ShrinkVolume: shrink}})
	r.must(c.refresh(r.patience()))
	return r, c
}

func TestFlattenRefusedWhileUndoShrinkNeedsOrigin(t *testing.T) {
	r, c := shrunkClone(t)
	if err := r.g.Flatten(r.patience(), "c", nil); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "undo-shrink c") {
		t.Errorf("flatten of a shrunk clone: %v", err)
	}
	r.meta.ok(&pb.Command{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: "c"}}})
	r.must(c.refresh(r.patience()))
	r.expect(c, tailBlock, 7)
}

func TestFlattenCopiesTailOfUndoneShrinkBeforeGatewaySeesIt(t *testing.T) {
	r, _ := shrunkClone(t)
	r.meta.ok(&pb.Command{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: "c"}}})
	r.must(r.g.Flatten(r.patience(), "c", nil))
	r.restart()
	c, err := r.g.Attach(r.patience(), "c", true)
	r.must(err)
	r.must(c.WaitServing(r.patience()))
	if now, err := c.recorded(r.patience()); err != nil || now.Origin != nil {
		t.Fatalf("after the flatten: %v, %v", now, err)
	}
	r.expect(c, tailBlock, 7)
}

// onFirstUse is a context that runs a function when its Done or Err is first called.
type onFirstUse struct {
	context.Context
	used atomic.Bool
	do   func()
}

func (c *onFirstUse) Done() <-chan struct{} {
	_ = c.Err() // only to run do
	return c.Context.Done()
}

func (c *onFirstUse) Err() error {
	if !c.used.Swap(true) {
		c.do()
	}
	return c.Context.Err()
}

func TestSnapshotIsRefusedDuringACommandsFlatten(t *testing.T) {
	r, c := shrunkClone(t)
	r.meta.ok(&pb.Command{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: "c"}}})
	r.must(c.refresh(r.patience()))
	var during error
	r.must(r.g.Flatten(&onFirstUse{Context: r.patience(), do: func() { during = r.g.PrepareFreeze(r.patience(), "c", nil) }}, "c", nil))
	if !state.IsFlattening(during) {
		t.Errorf("a snapshot during the flatten: %v", during)
	}
	r.snapshotOf("c", "after")
}
