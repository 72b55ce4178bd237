package server

import (
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestTiebreakChoosesTheLeader(t *testing.T) {
	type nodes = []*pb.NodeReply
	node := func(id string, reaches bool, writeMs uint32) *pb.NodeReply {
		return &pb.NodeReply{Id: id, State: "follower", ReachesVoters: reaches, WriteMs: writeMs}
	}
	whole, split := nodes{node("a", true, 0), node("b", true, 0)}, nodes{node("a", false, 0), node("b", false, 0)}
	var tb tiebreak
	for _, step := range []struct {
		what    string
		leads   bool
		others  nodes
		surveys int
		want    string // after the last survey; nobody before
	}{
		{"a short interruption", false, split, splitSurveys - 1, ""},
		{"no failure", false, whole, 20, ""},
		{"a node is down", false, split[1:], 20, ""},
		{"elected while it is down", true, split[1:], 1, "b"},
		{"the link breaks", false, split, splitSurveys, "self"},
		{"it stays broken", true, split, 20, ""},
		{"it is repaired", true, whole, holdSurveys, "a"},
		{"slow disks", true, nodes{node("a", true, 900), node("b", true, 900)}, 20, ""},
		{"only a slow node reaches all", true, nodes{node("b", true, 900)}, 1, "b"},
		{"alone", false, nil, 20, ""},
	} {
		for i := 1; i <= step.surveys; i++ {
			got := tb.next(&pb.NodeReply{Id: "self", Leader: step.leads}, step.others, len(step.others) == 2).GetId()
			if i < step.surveys && got != "" || i == step.surveys && got != step.want {
				t.Fatalf("%s: survey %d elects %q", step.what, i, got)
			}
		}
	}
}

// A node that becomes a tiebreaker is recorded in the state. If it alone has the complete log, it
// leads until another node has caught up.
func TestTiebreakerHandsTheLeadershipBack(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	tr.raised()
	hostUp(t, ctx, c, 1)
	tr.agree()
	tr.stop(1)
	must(t, ctx, c, create("missed"))
	tr.stop(0)
	tr.stop(2)
	tr.set = func(i int, c *Config) { c.Tiebreaker = i == 2 }
	tr.start(2)
	tr.start(1)
	until(t, func() string {
		s, recorded := tr.nodes[1], false
		if !s.nodes(ctx)[1].Leader {
			return "the tiebreaker keeps the leadership"
		}
		if err := s.fsm.read(func(kv state.KV) { recorded = state.HasTiebreaker(kv) }); err != nil || !recorded {
			return "the tiebreaker is not recorded"
		}
		return ""
	})
	if got := volumes(t, ctx, c); len(got) != 1 {
		t.Errorf("volumes: %v", got)
	}
}
