package gateway

import (
	"sync"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Once the older snapshot is deleted, the changes may move down into its layer, where the diff does
// not look for them.
func TestDiffFailsIfASnapshotIsDeletedMeanwhile(t *testing.T) {
	r := newRig(t, "", 7)
	v := r.attach()
	r.write(v, 1, 1)
	r.snapshot("a")
	r.write(v, 1, 2)
	r.snapshot("b")
	remove := sync.OnceFunc(func() {
		r.meta.ok(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: "a"}}})
	})
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		if q.Kind == wire.List {
			remove()
		}
		return status.OK
	}})
	err := r.g.Diff(r.patience(), "v", "a", "b", func(ranges []*pb.Range) error {
		t.Errorf("listed %v", ranges)
		return nil
	})
	if status.Of(err) != status.Conflict {
		t.Errorf("the diff ended with %v", err)
	}
}
