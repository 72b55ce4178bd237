package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestWorkaroundsAreReportedOnce(t *testing.T) {
	store := strings.Repeat("2", 32)
	for _, c := range []struct {
		reports        []*pb.Retry // of host-1
		slowIO         bool
		severity, says string
	}{
		{[]*pb.Retry{{Kind: SlowDisk, Name: store, Why: "a read takes 300ms"}}, false, Warning, "store 22222222 on host host-2 is slow: a read takes 300ms; volumes on host-1 read other replicas"},
		{[]*pb.Retry{{Kind: SlowDisk, Name: store}}, true, Warning, "its disk often takes more than a second"},
		{[]*pb.Retry{{Kind: SlowPath, Name: store}}, false, Notice, "the network to store 22222222 on host host-2 is slow"},
		{[]*pb.Retry{{Kind: "garbage", Name: "11111111", Why: "no leader"}}, false, Notice, "host host-1 cannot collect the garbage of store 11111111: no leader; deleted data keeps its space; remove the cause; cairn retries"},
		{[]*pb.Retry{{Kind: "blocks-repaired", Name: "a", Why: "lost"}, {Kind: "blocks-repaired", Name: "b"}}, false, Info, "repaired blocks of volume a in the last day: lost; likewise b"},
	} {
		w := healthyCluster()
		w.Hosts[0].Retries, w.Hosts[1].Stores[0].Host, w.Hosts[1].Stores[0].slowIO = c.reports, "host-2", c.slowIO
		fs := Findings(w, now)
		if len(fs) != 1 {
			t.Errorf("%v: findings %+v", c.reports, fs)
			continue
		}
		if fs[0].Since = ""; fs[0].Severity != c.severity || !strings.Contains(fs[0].sentence(), c.says) {
			t.Errorf("%v: %s: %s", c.reports, fs[0].Severity, fs[0].sentence())
		}
	}
}

func TestWorkaroundsOfMetadataNodesAreReported(t *testing.T) {
	w := healthyCluster()
	w.Meta[0].Retries = []*pb.Retry{{Kind: "metadata-upkeep", Name: "trim its log", Why: "no space"}}
	want := "metadata node " + w.Meta[0].Name + " cannot trim its log: no space"
	if fs := Findings(w, now); len(fs) != 1 || fs[0].What != want || fs[0].Severity != Notice {
		t.Errorf("findings: %+v", fs)
	}
}
