package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestUnavailableVolumeNamesTheHostToGiveUp(t *testing.T) {
	for _, x := range []struct {
		holder   string
		left     uint32
		takeover bool
	}{{"current", 2, true}, {"current", 0, false}, {"running", 1, false}} {
		w := &Cluster{Hosts: []Host{{Name: "outdated"}, {Name: "current"}, {Name: "running", Up: true}}, Volumes: []Volume{{
			Name: "v", Holder: x.holder, Members: []Member{{Host: "outdated", Store: "11111111"}, {Host: "current", Store: "22222222", InSync: true}},
			assessed: &pb.VolumeHealth{State: state.Unavailable, Cause: pb.VolumeHealth_UNSERVED, ReplicasLeft: x.left},
		}}}
		if next := volumeFindings(w, now)[0].Next; !strings.Contains(next, "`cairn host lost current`") || strings.Contains(next, "--takeover") != x.takeover {
			t.Errorf("%+v: %s", x, next)
		}
	}
}

func TestEmptyHostThatWasGivenUpOnlyNeedsRemoving(t *testing.T) {
	if next := hostHealth(&Cluster{}, Host{Name: "h", Drained: true}, now)[0].Next; strings.Contains(next, "host lost") || !strings.Contains(next, "`cairn host rm h`") {
		t.Error(next)
	}
}

func TestOneEstimateForRebuilds(t *testing.T) {
	stores := []Work{{What: "rebuild of store 01234567 of h", State: "running"}, {What: "drain of store 89abcdef of h", State: "done"}}
	if alone, both := Summarized(stores), Summarized(append(stores, Work{Total: true})); len(alone) != 2 || len(both) != 2 || both[0].State != "done" {
		t.Errorf("without the total: %v; with it: %v", alone, both)
	}
}
