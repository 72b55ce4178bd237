package clusterops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestUpgradeRefusesOnlyMachinesWithDeletedFiles(t *testing.T) {
	w := &health.Cluster{Hosts: []health.Host{{Name: "a", Up: true, Retries: []*pb.Retry{{Kind: "store-file"}}}, {Name: "intact", Up: true}},
		Meta: []health.MetaNode{{Name: "b", MissingFile: "raft.db"}}}
	u := &upgrader{cluster: w}
	u.AllowPause = true
	for _, m := range w.Machines() {
		if err := u.checkSpare(t.Context(), m); (status.Of(err) == status.Conflict) != (m.Name != "intact") {
			t.Errorf("%s: %v", m, err)
		}
	}
}
