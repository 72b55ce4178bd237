package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestQuorumNeedsHost(t *testing.T) {
	for name, c := range map[string]struct {
		change      func(*Cluster)
		away        []string
		now, always bool
	}{
		"all are up":              {func(*Cluster) {}, nil, false, false},
		"another is down":         {func(w *Cluster) { w.Meta[2].State = "unreachable" }, nil, true, false},
		"another may go down":     {func(*Cluster) {}, []string{"h3"}, true, false},
		"another is a learner":    {func(w *Cluster) { w.Meta[2].Role = "learner" }, nil, true, true},
		"its own is down":         {func(w *Cluster) { w.Meta[0].State = "unreachable" }, []string{"h3"}, false, false},
		"it has the only node":    {func(w *Cluster) { w.Meta = w.Meta[:1] }, nil, true, true},
		"its machine has no node": {func(w *Cluster) { w.Meta = w.Meta[1:] }, []string{"h3"}, false, false},
	} {
		w := threeMachines()
		c.change(w)
		if now, always := w.QuorumNeeds("h1", c.away), w.QuorumNeedsMachine(w.Machines()[0]); now != c.now || always != c.always {
			t.Errorf("%s: needed now: %v, always: %v", name, now, always)
		}
	}
}

func TestQuorumDoubtWithUnmatchedAddresses(t *testing.T) {
	w := threeMachines()
	for i := range w.Meta {
		w.Meta[i].Addr = w.Meta[i].Name + ":7100"
	}
	if w.QuorumDoubt("h1", nil) != "" || w.QuorumDoubt("h1", []string{"h2"}) == "" {
		t.Error("the quorum survives one machine, and may not survive two")
	}
	if w.Meta[2].State = "unreachable"; !strings.Contains(w.QuorumDoubt("h1", nil), "m1, m2") {
		t.Error("no warning although the quorum has no spare node")
	}
}

func TestQuorumDoubtAboutAnotherHost(t *testing.T) {
	w, away := threeMachines(), []string{"h3"}
	w.Meta[2].Addr = "m3:7100"
	if w.QuorumDoubt("h1", nil) != "" || w.QuorumDoubt("h1", away) == "" {
		t.Error("h1 runs m1, and is needed only if h3, which may run m3, is away")
	}
	if w.Meta[2].Tiebreaker = true; w.QuorumDoubt("h1", away) != "" || w.QuorumDoubt("h3", []string{"h1"}) != "" {
		t.Error("a tiebreaker has its own machine")
	}
	if w.Meta[2].Tiebreaker, w.Meta[0].State = false, "unreachable"; w.QuorumDoubt("h1", away) != "" {
		t.Error("the node of h1 is already down")
	}
}

func TestFindingsPromiseOnlyWhatTheLeaderDoes(t *testing.T) {
	for verdict, want := range map[pb.VolumeHealth_Repair]string{
		pb.VolumeHealth_SCHEDULED: "after replace_after (2m0s)",
		pb.VolumeHealth_REBUILD:   "are being rebuilt",
		pb.VolumeHealth_NO_ROOM:   "are full",
		pb.VolumeHealth_NO_SOURCE: "no reachable in-sync replica",
		pb.VolumeHealth_NO_WRITER: "nothing is copied",
	} {
		w := threeMachines()
		w.Volumes[0].assessed = &pb.VolumeHealth{Repair: verdict, ReplaceAfterMs: 120_000}
		for _, next := range []string{hostHealth(w, w.Hosts[0], now)[0].Next, resyncAdvice(w.Volumes[0], domainCount{}, 1, nil, nil, false)} {
			if !strings.Contains(next, want) || strings.Contains(next, "replace_after") != (verdict == pb.VolumeHealth_SCHEDULED) {
				t.Errorf("%v: %s", verdict, next)
			}
		}
	}
}

func TestDrainCountsDeletedVolumes(t *testing.T) {
	w := threeMachines()
	w.Volumes, w.Deleted = nil, w.Volumes
	if f := drainHealth(w, w.Hosts[0]); !strings.Contains(f.Means, "db (deleted)") {
		t.Error(f.Means)
	}
}
