package volumeops

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// The member on h2 left at layer 4.
func TestMergesWaitForAMember(t *testing.T) {
	for _, c := range []struct {
		name       string
		inSync, up bool
		deleted    uint32
		waits      bool
	}{
		{"healthy", true, true, 1, false},
		{"not excluded yet", true, false, 5, true},
		{"away, and the layer is newer", false, false, 5, false},
		{"away, and the layer is older", false, false, 4, true},
		{"resyncing", false, true, 5, true},
	} {
		v := &pb.Volume{HolderHost: "h1", Layers: []*pb.Layer{{Id: c.deleted, State: pb.LayerState_LAYER_STATE_DELETED}},
			Members: []*pb.Member{{Host: "h1", InSync: true}, {Host: "h2", InSync: c.inSync, MergeFrom: 5}}}
		hosts := []*pb.HostState{{Host: &pb.Host{Name: "h1"}, Up: true}, {Host: &pb.Host{Name: "h2"}, Up: c.up}}
		if m := mergesWaitFor(v, hosts); (m.GetHost() == "h2") != c.waits {
			t.Errorf("%s: merges wait for %v", c.name, m)
		}
	}
}
