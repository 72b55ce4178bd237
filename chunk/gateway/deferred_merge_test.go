package gateway

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// mergingRig has a volume with 20 blocks in snapshot a, on a host that can merge downward.
func mergingRig(t *testing.T) (*rig, *Volume) {
	r := newRig(t, "", 7)
	host := state.HostByName(r.meta.kv, r.g.cfg.Host)
	host.Features = state.Features()
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}})
	v := r.attach()
	for block := range uint64(20) {
		r.write(v, block, 1)
	}
	r.snapshot("a")
	return r, v
}

// deleteSnapshot deletes a snapshot and waits for the merges that are not deferred.
func (r *rig) deleteSnapshot(name string) {
	r.meta.ok(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: name}}})
	r.must(r.g.Reclaim(r.patience(), "v"))
}

// deferredRig has a volume whose top hides block 3 of a deferred layer.
func deferredRig(t *testing.T) (*rig, *Volume) {
	r, v := mergingRig(t)
	r.write(v, 3, 2)
	r.deleteSnapshot("a")
	if !state.DefersMerge(r.volume()) {
		t.Fatalf("the merge was not deferred: %v", r.volume().Layers)
	}
	return r, v
}

// A full store accepts only overwrites of the top's blocks, so a deferred layer moves up when space
// is low. Once that has begun, a restart with more space does not defer it again.
func TestDeferredMergeEndsWhenSpaceIsLow(t *testing.T) {
	r, v := deferredRig(t)
	var begun atomic.Bool
	r.inject(faults{room: wire.RoomShadow, request: func(q *wire.Request) status.Kind {
		if q.Kind != wire.Merge {
			return status.OK
		}
		begun.Store(true)
		return status.Unavailable
	}})
	r.expect(v, 3, 2)
	r.until("the merge has begun", begun.Load)
	r.restart()
	v = r.attach()
	r.until("the layer is pruned", func() bool { return len(r.volume().Layers) == 1 })
	r.expect(v, 2, 1)
	r.expect(v, 3, 2)
}

func TestDeferredLayerIsMeasuredAfterItsParentMovesUp(t *testing.T) {
	r, v := mergingRig(t)
	for block := range uint64(20) {
		r.write(v, 20+block, 2)
	}
	r.snapshot("b")
	for block := range uint64(9) {
		r.write(v, block, 3)
	}
	r.deleteSnapshot("b")
	r.deleteSnapshot("a")
	r.until("the hidden blocks are freed", func() bool { return len(r.volume().Layers) == 1 })
}

func TestReclaimAllLeavesASnapshotInProgressAlone(t *testing.T) {
	r, _ := deferredRig(t)
	r.must(r.g.PrepareFreeze(r.patience(), "v", nil))
	r.must(r.g.ReclaimAll(r.patience(), "v"))
	_, err := r.g.Freeze(r.patience(), "v", 0)
	r.must(err)
}

// The caller gives up once the next layer is prepared.
func TestInterruptedReclaimAllMovesTheTopDown(t *testing.T) {
	r, v := deferredRig(t)
	ctx, cancel := context.WithCancel(r.patience())
	defer cancel()
	r.write(v, 3, 4)
	r.inject(faults{applied: func(cmd *pb.Command) error {
		if cmd.GetPrepareSnapshot() != nil {
			cancel()
		}
		return nil
	}})
	t.Log(r.g.ReclaimAll(ctx, "v"))
	r.must(r.g.Reclaim(r.patience(), "v"))
	if l := r.volume().Layers; ctx.Err() == nil || len(l) != 2 || l[0].Id != 0 || l[1].Id != 2 {
		t.Fatalf("the layers are %v, and the caller's error is %v", l, ctx.Err())
	}
	r.expect(v, 2, 1)
	r.expect(v, 3, 4)
}

func TestSnapshotSucceedsDuringReclaimAll(t *testing.T) {
	r, _ := deferredRig(t)
	for range 20 {
		top, done := r.volume().Top, make(chan error, 1)
		go func() { done <- r.g.ReclaimAll(r.patience(), "v") }()
		for r.volume().Top == top && len(done) == 0 {
			runtime.Gosched()
		}
		r.snapshot("b")
		r.must(<-done)
		r.deleteSnapshot("b")
	}
}

func TestReclaimAllCopiesIfTheFreezeIsRefused(t *testing.T) {
	r, v := deferredRig(t)
	v.flattens.Add(1)
	r.must(r.g.ReclaimAll(r.patience(), "v"))
	if l := r.volume().Layers; len(l) != 1 {
		t.Fatalf("the layers are %v", l)
	}
	r.expect(v, 2, 1)
	r.expect(v, 3, 2)
}
