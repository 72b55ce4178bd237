package command

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestUnreachableNodeShowsNoFigures(t *testing.T) {
	_, rows := MetaTable([]health.MetaNode{{State: "leader", Term: 2, Applied: 9, StateHash: "ab", Knows: 8, Uses: 7}, {State: "unreachable", StateHash: "00"}})
	for i, want := range []string{"leader 2 9 ab 8 7", "unreachable - - - - -"} {
		if got := strings.Join(rows[i][3:], " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestUnmeasuredStoreIsNotShownAsEmpty(t *testing.T) {
	for _, c := range []struct {
		usage        *pb.StoreUsage
		stored, plan string
	}{
		{nil, "unknown", ": replicas of"},
		{&pb.StoreUsage{RoomBytes: new(uint64)}, "0 B", ": 0 B of replicas of"},
		{&pb.StoreUsage{UsedBytes: 8192, LiveBytes: 4096}, "4 KiB", ": 4 KiB of replicas of"}, // an older host
	} {
		d := clusterops.HostDetail{Host: health.ViewHost(&pb.HostState{Host: &pb.Host{}, Stores: []*pb.StoreState{{Store: &pb.Store{}, Usage: c.usage}}})}
		if s := d.Stores[0]; s.UsageText(s.Live) != c.stored || !strings.Contains(d.DrainPlan(), c.plan) {
			t.Errorf("usage %v is shown as %q and %q", c.usage, s.UsageText(s.Live), d.DrainPlan())
		}
	}
}
