package health

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func hostsWithRoom(rooms ...uint64) (hosts []Host) {
	for i, room := range rooms {
		hosts = append(hosts, Host{Name: string(rune('a' + i)), Stores: []Store{{State: "ok", condition: pb.StoreUsage_OK, Capacity: 1000, raw: 1400, usable: 900, Room: &room}}})
	}
	return hosts
}

func TestSpaceOf(t *testing.T) {
	for name, c := range map[string]struct {
		change func(h []Host)
		want   string
	}{
		"one nearly full": {func([]Host) {}, "{4200 2700 [{1 2700 1650 [] false} {2 1350 825 [] false} {3 900 50 [c] false}]}"},
		"down":            {func(h []Host) { h[0].Stores[0].State, h[0].Stores[0].condition = "down", pb.StoreUsage_UNSPECIFIED }, "{2800 1800 [{1 1800 850 [] false} {2 900 50 [c] false} {3 900 50 [c] true}]}"},
		"retired":         {func(h []Host) { h[2].Stores[0].Retired = true }, "{2800 1800 [{1 1800 1600 [] false} {2 900 800 [] false}]}"},
		"drained":         {func(h []Host) { h[0].Drained = true }, "{4200 2700 [{1 1800 850 [] false} {2 900 50 [c] false} {3 900 50 [c] false}]}"},
		"two stores":      {func(h []Host) { h[2].Stores = append(h[2].Stores, h[0].Stores...) }, "{5600 3600 [{1 3600 2450 [] false} {2 1800 1225 [] false} {3 900 800 [a b] false}]}"},
	} {
		hosts := hostsWithRoom(800, 800, 50)
		c.change(hosts)
		if got := strings.ReplaceAll(strings.ReplaceAll(fmt.Sprint(SpaceOf(hosts)), "{} ", ""), " {1 0 0}", ""); got != c.want { // without the blank fields and the savings
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
	hosts := hostsWithRoom(800, 800, 50)
	hosts[0].Labels, hosts[1].Labels, hosts[2].Labels = map[string]string{"rack": "r1"}, map[string]string{"rack": "r1"}, map[string]string{"rack": "r2"}
	if got := SpaceAt(hosts, 2, "rack"); got.Writable != 50 || got.Limit() != "r2" {
		t.Errorf("by rack: %+v", got)
	}
	if got := SpaceAt(nil, 3, ""); got.Writable != 0 {
		t.Errorf("without hosts: %+v", got)
	}
}

// The figure is what fits if each byte goes to the emptiest hosts.
func TestWritableAgainstFilling(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 500 {
		rooms := make([]uint64, 1+rng.IntN(7))
		for i := range rooms {
			rooms[i] = rng.Uint64N(1 << rng.IntN(8))
		}
		replicas, want := 1+rng.IntN(len(rooms)), uint64(0)
		for left := slices.Sorted(slices.Values(rooms)); left[len(left)-replicas] > 0; slices.Sort(left) {
			for i := range replicas {
				left[len(left)-1-i]--
			}
			want++
		}
		if got := SpaceAt(hostsWithRoom(rooms...), replicas, "").Writable; got != want {
			t.Fatalf("%d at %d replicas: %d, want %d", rooms, replicas, got, want)
		}
	}
}

func TestFindingNamesMemoryLimit(t *testing.T) {
	got := storeSpaceHealth(Host{}, Store{ID: "11111111", State: "ok", condition: pb.StoreUsage_OK, Room: new(uint64), memory: true}, 0)
	if len(got) != 1 || !strings.Contains(got[0].Next, "raise memory_limit") {
		t.Errorf("%+v", got)
	}
}

func TestFullTableIsReportedAndNotWritable(t *testing.T) {
	hosts := hostsWithRoom(800, 800, 800)
	hosts[1].Stores[0].tableFull = true
	if got := SpaceAt(hosts, 3, ""); got.Writable != 0 || got.Limit() != "b" {
		t.Errorf("%+v", got)
	}
	if got := tableHealth(&Cluster{Hosts: hosts}); len(got) == 0 || got[0].Severity != Warning || !strings.Contains(got[0].What, "host b") {
		t.Errorf("%+v", got)
	}
}
