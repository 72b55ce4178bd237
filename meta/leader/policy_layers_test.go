package leader

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestBackupIntervalDoublesWithTheLastLayers(t *testing.T) {
	for _, c := range []struct {
		limit, free int
		requested   bool
		want        time.Duration
	}{
		{wire.MaxLayers, 9, false, 0},
		{wire.MaxLayers, 8, false, 2 * time.Hour},
		{wire.MaxLayers, 7, false, 4 * time.Hour},
		{wire.MaxLayers, 1, false, 256 * time.Hour},
		{wire.MaxLayers, 1, true, 0},
		{wire.FewLayers, 3, false, 0},
	} {
		s := protected{policy: &pb.ProtectionPolicy{BackupEverySeconds: 3600}, record: policy.NewRecord("p", nil, 0),
			Volumes: []*pb.Volume{{Layers: make([]*pb.Layer, c.limit-c.free)}}}
		s.record.Backups.Points, s.record.Run.Requested = []*pb.RecoveryPoint{{Complete: true}}, c.requested
		w := &policyView{layerLimit: c.limit}
		for w.sparesLayers(s) != nil {
			w.now.Clock += int64(time.Hour)
		}
		if got := time.Duration(w.now.Clock); got != c.want {
			t.Errorf("%+v: the backup waits for %v", c, got)
		}
	}
}
