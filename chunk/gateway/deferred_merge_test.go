package gateway

import (
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A full store accepts only overwrites of the top's blocks, so a deferred layer moves up when space
// is low. Once that has begun, a restart with more space does not defer it again.
func TestDeferredMergeEndsWhenSpaceIsLow(t *testing.T) {
	r := newRig(t, "", 7)
	host := state.HostByName(r.meta.kv, r.g.cfg.Host)
	host.Features = state.Features()
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}})
	v := r.attach()
	for block := range uint64(20) {
		r.write(v, block, 1)
	}
	r.snapshot("a")
	r.write(v, 3, 2)
	r.meta.ok(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: "a"}}})
	r.must(r.g.Reclaim(r.patience(), "v"))
	if !state.DefersMerge(r.volume()) {
		t.Fatalf("the merge was not deferred: %v", r.volume().Layers)
	}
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
