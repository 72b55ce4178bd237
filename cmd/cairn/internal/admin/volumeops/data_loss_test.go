package volumeops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestSnapshotsShowLoss(t *testing.T) {
	v := &pb.Volume{Id: 7, Name: "db", Layers: []*pb.Layer{admintest.SnapshotLayer(1, "base", ""), admintest.SnapshotLayer(2, "running", ""), admintest.SnapshotLayer(3, "new", "")}}
	v.DataLoss = &pb.DataLoss{UnixNs: 1e18, BelowLayer: 3}
	if l := SnapshotsOf(v, nil); l[1].DataLoss == "" || l[2].DataLoss != "" || ViewVolume(v).DataLoss != l[1].DataLoss {
		t.Errorf("listed as %+v", l)
	}
}

// --force records a loss only for a volume that needs it.
func TestForcedTrustAcceptsLoss(t *testing.T) {
	for _, missing := range []bool{false, true} {
		c := &restoredCluster{force: true, volume: &pb.Volume{Id: 1, Name: "v", Replicas: 1, SizeBytes: 1 << 20, ChunkBytes: 1 << 20, RestoredUnixNs: 1, Top: 1, LastLayer: 1,
			Layers: []*pb.Layer{admintest.SnapshotLayer(0, "s", ""), {Id: 1, HasParent: true, State: pb.LayerState_LAYER_STATE_OPEN}}}}
		if missing {
			gone := ids.StoreID{9}
			c.chunks = []*pb.Chunk{{Id: 1, Stores: [][]byte{gone[:]}}}
		}
		if said := c.trust(t); c.acceptedLoss.Load() != missing || strings.Contains(said, "v@s") != missing {
			t.Errorf("a chunk is missing: %v; a loss is accepted: %v\n%s", missing, c.acceptedLoss.Load(), said)
		}
	}
}
