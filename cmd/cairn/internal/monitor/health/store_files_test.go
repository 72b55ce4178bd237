package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestFindingsOfMovingIndexes(t *testing.T) {
	w := healthyCluster()
	for i, usage := range []*pb.StoreUsage{
		{IndexMove: "10 % done"},
		{IndexMove: "needs 3 MiB less data in the store", IndexMoveBlocked: true},
		{IndexMove: "70 % done"},
	} {
		seen := ViewHost(&pb.HostState{Host: &pb.Host{}, Stores: []*pb.StoreState{{Store: &pb.Store{}, Up: true, Usage: usage}}}).Stores[0]
		s := &w.Hosts[i].Stores[0]
		s.indexMove, s.indexMoveBlocked = seen.indexMove, seen.indexMoveBlocked
	}
	want := map[string]string{
		Notice: "store 22222222 on host host-2 cannot move its index to its own disk: it needs 3 MiB less data in the store",
		Info:   "11111111 (10 % done), 33333333 (70 % done)",
	}
	for _, f := range Findings(w, now) {
		if says, ok := want[f.Severity]; !ok || !strings.HasSuffix(f.What, says) {
			t.Errorf("unexpected finding %+v", f)
		}
		delete(want, f.Severity)
	}
	if len(want) > 0 {
		t.Errorf("missing findings: %q", want)
	}
	if moving, blocked := w.IndexMove(false), w.IndexMove(true); !strings.Contains(moving, "11111111") || !strings.Contains(blocked, "needs 3 MiB less") {
		t.Errorf("an upgrade waits because %q, and is refused because %q", moving, blocked)
	}

	for i := range w.Hosts {
		w.Hosts[i].Stores[0].State = "down"
	}
	if fs := storeFileHealth(w); len(fs) > 0 || w.IndexMove(false) != "" {
		t.Errorf("stores that are down are said to keep serving: %+v", fs)
	}
}

func TestStoreThatRebuildsItsIndexIsNotToBeReplaced(t *testing.T) {
	w := healthyCluster()
	h, s := w.Hosts[0], w.Hosts[0].Stores[0]
	s.State, s.Path = "down", "/dev/sdb"
	for _, works := range []bool{true, false} {
		h.DiskProblems = viewDiskProblems([]*pb.DiskProblem{{Path: s.Path, Why: "it is rebuilding", Remedy: "wait", DiskWorks: works}})
		if f := storeHealth(w, h, s); strings.Contains(f.Next, "store replace") == works || strings.Contains(f.What, "rebuilding") != works {
			t.Errorf("if the disk works is %v: %+v", works, f)
		}
	}
}
