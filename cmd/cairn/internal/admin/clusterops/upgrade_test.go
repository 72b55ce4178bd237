package clusterops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestUpgradeSkipsOnlyReplicasThatStayOutOfSync(t *testing.T) {
	u := &upgrader{SkipResync: []string{"db"}}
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

func TestUpgradeIsRefusedWhileAnIndexCannotMove(t *testing.T) {
	for _, blocked := range []bool{false, true} {
		usage := &pb.StoreUsage{IndexMove: "needs 3 MiB less data in the store", IndexMoveBlocked: blocked}
		h := health.ViewHost(&pb.HostState{Host: &pb.Host{Name: "a"}, Up: true, Stores: []*pb.StoreState{{Store: &pb.Store{}, Up: true, Usage: usage}}})
		u := &upgrader{cluster: &health.Cluster{Hosts: []health.Host{h}}}
		if err := u.checkPlan(t.Context()); (err != nil) != blocked || blocked && status.Of(err) != status.NoSpace {
			t.Errorf("blocked: %v; %v", blocked, err)
		}
	}
}
