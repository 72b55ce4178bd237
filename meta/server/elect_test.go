package server

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The leader, its successor and a third node can each arrange an election, while no command fails.
func TestElect(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	for asked := range 3 {
		from := tr.leader()
		to := (from + 1) % 3
		if err := c.Elect(ctx, tr.peers[(from+asked)%3].APIAddr, tr.peers[to].ID); err != nil || !tr.nodes[to].node().Leader {
			t.Fatalf("node %d leads instead of %d: %v", tr.leader(), to, err)
		}
		progress(t, ctx, c)
	}
	tr.agree()
	lead := tr.leader()
	tr.stop((lead + 1) % 3)
	for name, want := range map[string]status.Kind{"nobody": status.NotFound, tr.peers[(lead+1)%3].ID: status.Conflict} {
		if err := c.Elect(ctx, tr.peers[lead].APIAddr, name); !errors.Is(err, want) {
			t.Errorf("electing %s: %v", name, err)
		}
	}
}

func TestNextCandidateHasACompleteLog(t *testing.T) {
	wanted, other := &pb.NodeReply{State: "follower", LastIndex: 8}, &pb.NodeReply{State: "leader", Leader: true, LastIndex: 9}
	nodes := []*pb.NodeReply{other, wanted}
	if n := nextCandidate(nodes, wanted); n != nil {
		t.Errorf("while it lags: %v", n)
	}
	other.State, other.Leader = "follower", false
	if n := nextCandidate(nodes, wanted); n != other {
		t.Errorf("after it has lost an election: %v", n)
	}
	if wanted.LastIndex++; nextCandidate(nodes, wanted) != wanted {
		t.Error("it is not chosen after it has caught up")
	}
}
