package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestDeprecatedCut(t *testing.T) {
	w := filled(t, 1, 4)
	ev := &Cut{Volume: w.prepare(), Until: w.now + time.Hour}
	w.step(ev)
	w.until("held", func() bool { return len(w.cuts) > 0 })
	var out Out
	w.e.Step(w.now, &Release{ev}, &out)
	if len(out.Cuts) != 1 || out.Cuts[0].Cut != ev || out.Cuts[0].State != CutReleased || w.e.Info().Layers != 2 {
		t.Fatalf("got %+v with %d layers", out.Cuts, w.e.Info().Layers)
	}
	if out.Reset(); len(out.Cuts) > 0 {
		t.Fatalf("after Reset: %+v", out.Cuts)
	}
}

func TestDeprecatedWishAndInfo(t *testing.T) {
	w := filled(t, 1, 4)
	w.stores, w.spare = append(w.stores, newMemStore(3)), []int{3}
	w.serving()
	w.step(&Wish{Moves: []*pb.ChunkWish{{Index: w.chunks[0].Index, From: w.stores[2].id[:], To: w.stores[3].id[:]}}})
	w.until("a replica is being built", func() bool { in := w.e.Info(); return in.Filling == 1 && in.Caring != "" })
	w.settleFor(time.Minute)
	if in := w.e.Info(); in.Stats.Moved != 1 || in.Stats.CopiedBytes == 0 || in.Filling != 0 || in.Size != w.e.Size() || in.Floor != in.Durable || in.Replicas[1].Index != 1 {
		t.Fatalf("after the move: %+v", in)
	}
}
