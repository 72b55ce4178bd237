package driver

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A VM on h0 reads a chunk with replicas on h1, h2 and h3, of which h3 is the fullest.
func TestFollowChoosesTheReplicaToReplace(t *testing.T) {
	offline := func(y *fakeCluster, host int) {
		c := &y.chunks[0][0]
		c.Hosts, c.Stores = append(c.Hosts[:host-1], c.Hosts[host:]...), append(c.Stores[:host-1], c.Stores[host:]...)
		c.Settled, c.Offline = false, []leader.Replica{{Store: storeOf(host), Host: fmt.Sprintf("h%d", host)}}
	}
	racks := func(y *fakeCluster) {
		y.chunks[0][0].Domain = "rack"
		for i, rack := range []string{"a", "b", "a", "c"} {
			y.p.Hosts[i].Labels = map[string]string{"rack": rack}
		}
	}
	withoutStore1 := func(y *fakeCluster) { y.p.Stores = append(y.p.Stores[:1], y.p.Stores[2:]...) }
	for _, c := range []struct {
		name, from string
		change     func(y *fakeCluster)
	}{
		{"healthy", "h3", func(*fakeCluster) {}},
		{"rebalancing is off, and an hour does not repay it", "", func(y *fakeCluster) { y.p.Policy.Rebalance = "off" }},
		{"hardly read", "", func(y *fakeCluster) { y.chunks[0][0].Read = 64 << 10 }},
		{"after a failover", "h1", func(y *fakeCluster) { offline(y, 1) }},
		{"while it is rebuilt", "", func(y *fakeCluster) { offline(y, 1); y.chunks[0][0].Moving = true }},
		{"a replica in the same rack", "h2", racks},
		{"that replica is offline", "h2", func(y *fakeCluster) { racks(y); offline(y, 2) }},
		{"another replica is offline", "", func(y *fakeCluster) { racks(y); offline(y, 1) }},
		{"a host in maintenance", "h1", func(y *fakeCluster) { withoutStore1(y); y.p.Hosts[1].AwayUntilUnixNs = 1 }},
		{"a drained host", "", func(y *fakeCluster) { withoutStore1(y); y.p.Hosts[1].Drained = true }},
		{"only a slow store", "", func(y *fakeCluster) { y.p.Stores[0].Slow = true }},
		{"a store that is filling up", "", func(y *fakeCluster) { y.p.Stores[0].UsedBytes = 80 * gib }},
	} {
		y := newFakeCluster(4, 100*gib)
		y.put(0, 1, 1<<20, 1, 2, 3)
		y.p.Policy.Rebalance, y.p.Hosts[0].Features, y.p.Sample = state.RebalanceFollow, state.Features(), nil
		y.p.Stores[3].UsedBytes = gib
		c.change(y)
		ans, err := New().Answer(y.p, &pb.PlaceQuestion{Rebalance: true, NoVms: true})
		from := ""
		for _, m := range ans.GetMoves() {
			from += m.From
		}
		if err != nil || from != c.from {
			t.Errorf("%s: replaces the replica on %q, want %q (%v)", c.name, from, c.from, err)
		}
	}
}

// h0 has three stores. The VM's first chunk is on the second, which is not the emptiest, and on h1 and h2.
func TestFollowKeepsToTheVolumesLayout(t *testing.T) {
	y := newFakeCluster(4, 100*gib)
	y.put(0, 4, 1<<20, 1, 2, 3)
	for n := 4; n < 6; n++ {
		y.p.Stores = append(y.p.Stores, leader.StoreView{ID: storeOf(n), Host: "h0", Up: true, CapacityBytes: 100 * gib})
	}
	first := &y.chunks[0][0]
	first.Hosts[2], first.Stores[2], y.p.Stores[4].UsedBytes = "h0", storeOf(4), chunk
	y.p.Policy.Rebalance, y.p.Hosts[0].Features, y.p.Sample = state.RebalanceFollow, state.Features(), nil
	y.p.Stores[1].UsedBytes += chunk
	ans, err := New().Answer(y.p, &pb.PlaceQuestion{Rebalance: true, NoVms: true})
	if err != nil || len(ans.Moves) != 3 {
		t.Fatalf("%v, %v", ans, err)
	}
	for _, m := range ans.Moves {
		if m.From != "h3" || m.Chunk.To[0] != storeOf(4)[0] {
			t.Errorf("the move adds a layout: %v", m)
		}
	}
}
