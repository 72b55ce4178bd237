package health

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// threeMachines has a volume with two replicas, on the first two hosts.
func threeMachines() *Cluster {
	w := &Cluster{Volumes: []Volume{{Name: "db", Replicas: 2, Members: []Member{{Store: "1", Host: "h1", InSync: true}, {Store: "2", Host: "h2", InSync: true}}}}}
	for _, n := range []string{"1", "2", "3"} {
		w.Meta = append(w.Meta, MetaNode{Name: "m" + n, Addr: "10.1.0." + n + ":7100", Role: "voter", State: "follower", Applied: 9, Knows: 7, Uses: 6})
		w.Hosts = append(w.Hosts, Host{Name: "h" + n, Control: "10.0.0." + n + ":7111", Data: "10.2.0." + n + ":7110,10.1.0." + n + ":7110", Answers: true, Stores: []Store{{ID: n, State: "ok", condition: pb.StoreUsage_OK}}})
	}
	return w
}

func TestMachinesShareAnyAddress(t *testing.T) {
	w := threeMachines()
	w.Meta[2].Addr = "Third:7100"
	if got := fmt.Sprint(w.Machines()); got != "[10.0.0.1 (m1, h1) 10.0.0.2 (m2, h2) 10.0.0.3 (h3) third (m3)]" {
		t.Error(got)
	}
}

func TestMachineBehind(t *testing.T) {
	for i, c := range []struct {
		change func(w *Cluster)
		want   string
	}{
		{func(*Cluster) {}, ""},
		{func(w *Cluster) { w.Meta[0].State = "unreachable" }, "m1 does not respond"},
		{func(w *Cluster) { w.Meta[0].Applied = 8 }, "m1 has not caught up"},
		{func(w *Cluster) {
			w.Hosts[0].Stores[0].State, w.Hosts[0].Stores[0].condition = "down", pb.StoreUsage_UNSPECIFIED
		}, "not in service"},
		{func(w *Cluster) { w.Hosts[0].Stores[0] = Store{ID: "1", State: "down", Retired: true} }, ""},
		{func(w *Cluster) { w.Volumes[0].Members[0].InSync = false }, "out of sync"},
		{func(w *Cluster) { w.Volumes[0].Members[0].InSync, w.Hosts[0].Stores[0].Retired = false, true }, "out of sync"},
		{func(w *Cluster) {
			w.Volumes[0].Members[0].InSync, w.Hosts[0].Stores[0] = false, Store{ID: "1", State: "down", Retired: true}
		}, ""},
	} {
		w := threeMachines()
		c.change(w)
		m := w.Machines()[0]
		if got := w.Behind(m, w.Applied()); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("case %d: %q, want %q", i, got, c.want)
		}
	}
}

func TestUnfinishedUpgradeIsReported(t *testing.T) {
	for uses, want := range map[uint32]int{1: 0, 6: 1, 7: 0} {
		w := &Cluster{Meta: []MetaNode{{Knows: 7, Uses: uses}, {State: "unreachable"}}}
		if got := upgradeHealth(w); len(got) != want {
			t.Errorf("state version %d: %v", uses, got)
		}
	}
}
