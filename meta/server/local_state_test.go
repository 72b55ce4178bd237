package server

import (
	"testing"

	"github.com/cairnstore/cairn/meta/state"
)

// The notifier and the metrics call a server while it shuts down, and while it is repaired.
func TestClosedServerStillReports(t *testing.T) {
	t.Parallel()
	tr := newNodes(t, 1, nil)
	s := tr.nodes[tr.leader()]
	tr.stop(0)
	if info := s.NodeInfo(); info.Id != "meta-1" || info.Leader {
		t.Errorf("a closed node reports %v", info)
	}
	if s.Census() != nil || s.ReadLocal(func(state.KV) { t.Error("the closed state was read") }) == nil {
		t.Error("a closed node serves its state")
	}
}
