package server

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Of four voters, one is dead. Either of the two followers can go, but not both.
func TestConcurrentRemovalsKeepQuorum(t *testing.T) {
	t.Parallel()
	tr := steadyTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	_, p := joiner(t, "meta-4", filepath.Join(t.TempDir(), "meta"))
	if _, err := c.AddNode(ctx, p.APIAddr); err != nil {
		t.Fatal(err)
	}
	lead := tr.leader()
	tr.stop((lead + 1) % 3)
	results := make(chan error)
	for _, name := range []string{"meta-4", tr.peers[(lead+2)%3].ID} {
		go func() { results <- tr.nodes[lead].removeNode(ctx, &pb.RemoveNodeRequest{Name: name}) }()
	}
	a, b := <-results, <-results
	if a != nil && b != nil || !errors.Is(errors.Join(a, b), status.Conflict) {
		t.Fatalf("want one removal and one refusal, got %v and %v", a, b)
	}
	hostUp(t, ctx, c, 1)
}

// A new node fails while the leader waits for the fencing agents. With its vote, two of four would be missing.
func TestLongFailedLearnerGetsNoVote(t *testing.T) {
	testenv.Long(t)
	tr := newTrio(t, stableLeader)
	ctx, c := tr.ctx(), tr.client()
	tr.raised()
	must(t, ctx, c, &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "guarded", DataAddr: ownAddr(), Guard: ownAddr(), Features: state.Features()}}}})
	must(t, ctx, c, &pb.Command{Op: &pb.Command_BeginEpoch{BeginEpoch: &pb.BeginEpoch{Host: "guarded"}}})
	lead := tr.nodes[tr.leader()]
	tr.stop((tr.leader() + 1) % 3)
	s, p := joiner(t, "meta-4", filepath.Join(t.TempDir(), "meta"))
	result := make(chan error, 1)
	go func() { result <- lead.addNode(ctx, &pb.AddNodeRequest{ApiAddr: p.APIAddr}) }()
	until(t, func() string {
		if s.node().Role != "learner" {
			return "meta-4 is no learner yet"
		}
		return ""
	})
	for i := range 50 { // lets the leader see that it has caught up
		hostUp(t, ctx, c, i+1)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-result; !errors.Is(err, status.Unavailable) || role(lead.servers(), s.id) != "learner" {
		t.Fatalf("meta-4 is a %s: %v", role(lead.servers(), s.id), err)
	}
	must(t, ctx, c, create("after"))
}
