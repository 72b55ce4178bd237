package health

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func withSnapshots(n int, owner string) Volume {
	v := &pb.Volume{Layers: []*pb.Layer{{State: pb.LayerState_LAYER_STATE_OPEN}}}
	for range n {
		v.Layers = append(v.Layers, &pb.Layer{State: pb.LayerState_LAYER_STATE_SNAPSHOT, Name: "s", Owner: owner})
	}
	w := Volume{ID: 1, Name: "v"}
	w.Layers(v)
	return w
}

func cloneChain(depth int) (vs []Volume) {
	vs = []Volume{{ID: 1, Name: "c0"}}
	for i := range uint64(depth) {
		vs = append(vs, Volume{ID: i + 2, Name: fmt.Sprint("c", i+1), Origin: &Origin{VolumeID: i + 1}})
	}
	return vs
}

func TestLimitsAreReportedBeforeTheyAreReached(t *testing.T) {
	for _, c := range []struct {
		volumes []Volume
		oldHost bool
		want    string // "": no finding
	}{
		{[]Volume{withSnapshots(460, "")}, false, ""},
		{[]Volume{withSnapshots(461, "")}, false, "limit of 512 snapshots: v (461)"},
		{[]Volume{withSnapshots(231, state.OwnerClone)}, false, "limit of 256 snapshots taken for clones: v (231)"},
		{[]Volume{withSnapshots(600, "policy:p")}, false, ""},
		{[]Volume{withSnapshots(1010, "policy:p")}, false, "limit of 1119 snapshots of all owners"},
		{[]Volume{withSnapshots(49, "")}, true, ""},
		{[]Volume{withSnapshots(50, "")}, true, "upgrading all hosts"},
		{cloneChain(12), false, ""},
		{cloneChain(13), false, "limit of 15 levels of clones: c13 (13)"},
	} {
		w := &Cluster{Meta: []MetaNode{{Uses: state.Format}}, Hosts: []Host{{features: state.Features()}}, Volumes: c.volumes}
		if c.oldHost {
			w.Hosts = append(w.Hosts, Host{})
		}
		got := limitHealth(w)
		if c.want == "" && len(got) > 0 || c.want != "" && (len(got) != 1 || !strings.Contains(got[0].sentence(), c.want)) {
			t.Errorf("%+v, want %q", got, c.want)
		}
	}
}
