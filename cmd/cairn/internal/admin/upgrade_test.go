package admin

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

func TestUpgradeSkipsOnlyReplicasThatStayOutOfSync(t *testing.T) {
	u := &upgrader{Upgrade: Upgrade{SkipResync: []string{"db"}}}
	for i, step := range []struct {
		a, b bool // in sync
		want int  // members of db that the upgrade looks at
	}{{false, true, 1}, {false, false, 1}, {true, true, 2}, {false, true, 2}} {
		u.cluster = &health.Cluster{}
		for _, name := range []string{"db", "other"} {
			u.cluster.Volumes = append(u.cluster.Volumes, health.Volume{Name: name, Members: []health.Member{{Store: "a", InSync: step.a}, {Store: "b", InSync: step.b}}})
		}
		if u.hideSkipped(); len(u.cluster.Volumes[0].Members) != step.want || len(u.cluster.Volumes[1].Members) != 2 {
			t.Errorf("step %d: %+v", i, u.cluster.Volumes)
		}
	}
}
