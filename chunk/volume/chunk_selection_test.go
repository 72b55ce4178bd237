package volume_test

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// smallSnapshot takes two snapshots. The second has one block, in chunk 7.
func (s *stage) smallSnapshot() {
	s.do([]string{"snapshot", "host-1", "base"})
	s.commit(7 * wideChunk)
	s.do([]string{"snapshot", "host-1", "small"})
}

// deleteSmallSnapshot returns the traffic until its layer is gone.
func (s *stage) deleteSmallSnapshot() traffic {
	s.pass(3 * time.Second)
	s.traffic = traffic{}
	s.must(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: "small"}}})
	s.gates[0].refresh()
	s.await("merged", func() bool { return len(s.volume().Layers) == 2 })
	return s.traffic
}

func TestMergeVisitsOnlyChunksWithTheLayer(t *testing.T) {
	s := wideStage(t)
	s.smallSnapshot()
	if got := s.deleteSmallSnapshot(); got.requests[wire.Merge] != hosts || got.requests[wire.Flush] < got.requests[wire.Chunks] {
		t.Errorf("%+v, want one chunk merged, and a flush after each list", got)
	}
	s.identical()
}

// Two stores list nothing, as if an interrupted merge had finished on them.
func TestMergeVisitsChunkThatOneMemberLists(t *testing.T) {
	s := wideStage(t)
	s.smallSnapshot()
	for _, n := range []*server{s.servers[0], s.servers[2]} {
		n.tamperWith(wire.Chunks, func(r *wire.Reply) { r.Digests = nil })
	}
	if got := s.deleteSmallSnapshot(); got.requests[wire.Merge] != hosts {
		t.Errorf("%+v, want one chunk merged", got)
	}
}
