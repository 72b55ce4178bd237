package leader

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A volume's holder dies during a rekey, leaving the volume detached. A host with both keys is
// asked to finish the rekey, and one without them can still verify the header.
func TestMaintenanceAssignsInterruptedRekey(t *testing.T) {
	kv, do := fleetDoes(t)
	state.Apply(kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	for i, wraps := range []map[string]string{{"old": "1", "new": "2"}, {"old": "1"}} {
		host := fmt.Sprint("h", i+1)
		do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: host, KeepsTags: true, Wraps: wraps}}}})
		do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeID(i + 1), Incarnation: 1, Host: host, CapacityBytes: 1 << 40}}}})
	}
	do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 30, Replicas: 2, WrappedBy: "old"}}})
	v := do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h1", Session: "s"}}}).Volume
	chunk := &pb.Chunk{Stores: [][]byte{storeID(1), storeID(2)}}
	do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{chunk}}}})
	do(&pb.Command{Op: &pb.Command_BeginRekey{BeginRekey: &pb.BeginRekey{VolumeId: v.Id, Epoch: v.Epoch, WrappedBy: "new"}}})
	asked := func(host string) string {
		repair, _, rekey := new(maintenance).find(kv, host, 0, 0, factsOf(func(*pb.Volume) bool { return true }, func(*pb.Volume) bool { return false }, func(string) bool { return true }))
		return fmt.Sprint("verify ", repair, ", finish ", rekey)
	}
	if got := asked("h1"); got != "verify [], finish []" {
		t.Errorf("while it is attached: %s", got)
	}
	do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	for host, want := range map[string]string{"h1": "verify [], finish [v]", "h2": "verify [v], finish []"} {
		if got := asked(host); got != want {
			t.Errorf("%s is asked to %s instead of %s", host, got, want)
		}
	}

	// The rekey is stuck, a replica must move, and the first heartbeat is always that of a host without one.
	do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h3", KeepsTags: true, Wraps: map[string]string{"old": "1", "new": "2"}}}}})
	m, always := new(maintenance), func(*pb.Volume) bool { return true }
	for turn := range 4 {
		repair, _, rekey := m.find(kv, "h3", 0, time.Duration(turn)*maintainAgain, factsOf(always, always, func(string) bool { return true }))
		if len(repair) != turn%2 || len(rekey) != 1-turn%2 {
			t.Errorf("turn %d: repair %v, rekey %v; they should alternate", turn, repair, rekey)
		}
	}
}

// detachedOn registers three hosts and creates detached volumes, each with one chunk on h1 and h2.
func detachedOn(t *testing.T, volumes int) (state.KV, func(*pb.Command) *pb.Result) {
	kv, do := fleetDoes(t)
	state.Apply(kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	for i := 1; i <= 3; i++ {
		host := fmt.Sprint("h", i)
		do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: host}}}})
		do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeID(i), Incarnation: 1, Host: host, CapacityBytes: 1 << 40}}}})
	}
	for i := range volumes {
		name := fmt.Sprint("v", i)
		do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 1 << 30, Replicas: 2}}})
		v := do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: name, Host: "h1", Session: "s"}}}).Volume
		do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0},
			Chunks: []*pb.Chunk{{Stores: [][]byte{storeID(1), storeID(2)}}}}}})
		do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	}
	return kv, do
}

func TestMaintenanceAsksHostWithoutReplicaOnlyIfNeeded(t *testing.T) {
	kv, do := detachedOn(t, 1)
	do(&pb.Command{Op: &pb.Command_SetHost{SetHost: &pb.SetHost{Host: "h1", Drained: true}}})
	for _, c := range []struct {
		up   []string
		want int
	}{{[]string{"h1", "h2"}, 0}, {[]string{"h1"}, 1}, {nil, 0}} {
		up := func(host string) bool { return slices.Contains(c.up, host) }
		if repair, _, _ := new(maintenance).find(kv, "h3", 0, 0, factsOf(nil, func(*pb.Volume) bool { return false }, up)); len(repair) != c.want {
			t.Errorf("with %v up, h3 is asked to repair %v", c.up, repair)
		}
	}
}

// Maintenance alone moves nothing, but it does not hold up the drain of one of the host's stores.
func TestStoreDrainsWhileItsHostIsInMaintenance(t *testing.T) {
	kv, do := detachedOn(t, 1)
	do(&pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: "h1", Seconds: 600}}})
	for _, drained := range []bool{true, false} {
		do(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: storeID(1), Retired: drained}}})
		repair, _, _ := new(maintenance).find(kv, "h3", 0, 0, factsOf(nil, func(*pb.Volume) bool { return true }, func(host string) bool { return host != "h2" }))
		if (len(repair) == 1) != drained {
			t.Errorf("store drained: %v, and h3 is asked to repair %v", drained, repair)
		}
	}
}

// Two hosts take turns, and the volumes fill two pages.
func TestMaintenanceShowsEveryVolumeToEveryHost(t *testing.T) {
	kv, do := detachedOn(t, maintainLooked+1)
	last := fmt.Sprint("v", maintainLooked)
	do(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: last, Replicas: 3}}})
	var m maintenance
	var asked []string
	for _, host := range []string{"h1", "h3", "h1", "h3"} {
		repair, _, _ := m.find(kv, host, 0, 0, factsOf(nil, func(*pb.Volume) bool { return false }, func(string) bool { return true }))
		asked = append(asked, repair...)
	}
	if !slices.Equal(asked, []string{last}) {
		t.Errorf("repairs of %v, want %s", asked, last)
	}
}

// A host in maintenance is about to stop, so a volume whose only replicas are on such hosts must not wait for it.
func TestMaintenanceRepairsFromHostsInMaintenance(t *testing.T) {
	kv, do := detachedOn(t, 1)
	for _, host := range []string{"h1", "h2"} {
		do(&pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: host, Seconds: 3600}}})
	}
	asked := func(up bool) []string {
		repair, _, _ := new(maintenance).find(kv, "h3", 0, 0, factsOf(nil, func(*pb.Volume) bool { return true }, func(string) bool { return up }))
		return repair
	}
	if got := asked(true); got != nil {
		t.Errorf("h3 is asked to move %v, which lacks no replica", got)
	}
	do(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: "v0", Replicas: 3}}})
	if got := asked(true); len(got) != 1 {
		t.Errorf("h3 is asked to repair %v, want v0", got)
	}
	if got := asked(false); got != nil {
		t.Errorf("h3 is asked to repair %v, of which no replica is reachable", got)
	}
}

// factsOf returns facts in which no volume is at risk.
func factsOf(held, moves func(*pb.Volume) bool, up func(string) bool) repairFacts {
	return repairFacts{held: held, moves: moves, up: up, abandoned: func(*pb.Volume) bool { return false }, risk: func(*pb.Volume) risk.Risk { return risk.Risk{} }}
}

// No session achieves anything, and the last replicas are due again at every heartbeat.
func TestMaintenanceTakesFewestReplicasFirstUnlessStuck(t *testing.T) {
	kv, _ := detachedOn(t, 5)
	f := factsOf(nil, func(*pb.Volume) bool { return true }, func(string) bool { return true })
	f.risk = func(v *pb.Volume) risk.Risk {
		return risk.Risk{Left: map[string]int{"v0": 1, "v1": 3, "v2": 2, "v3": 1, "v4": 1}[v.Name], Rebuilds: v.Name != "v0"}
	}
	var m maintenance
	for i, c := range []struct {
		active int
		want   []string
	}{{maintainUrgent, nil}, {maintainAsked, []string{"v3", "v4"}}, {maintainAsked, nil}, {0, []string{"v2", "v1"}}, {0, []string{"v0", "v3"}}} {
		if got, _, _ := m.find(kv, "h1", c.active, time.Duration(i)*maintainAgain, f); !slices.Equal(got, c.want) {
			t.Errorf("heartbeat %d: asked to repair %v, want %v", i, got, c.want)
		}
	}
}

// repairsFor returns the repairs that a host is given if placement wants every volume moved.
func repairsFor(m *maintenance, kv state.KV, host string, active int, now time.Duration) []string {
	repair, _, _ := m.find(kv, host, active, now, factsOf(nil, func(*pb.Volume) bool { return true }, func(string) bool { return true }))
	return repair
}

// The busy host's heartbeat always comes first.
func TestMaintenanceAsksHostThatHasRoom(t *testing.T) {
	kv, _ := detachedOn(t, 3)
	var m maintenance
	for _, c := range []struct {
		host   string
		active int
		want   []string
	}{{"h1", 2, nil}, {"h2", 1, []string{"v0"}}, {"h1", 0, []string{"v1", "v2"}}, {"h2", 0, nil}} {
		if got := repairsFor(&m, kv, c.host, c.active, 0); !slices.Equal(got, c.want) {
			t.Errorf("%s with %d active sessions is asked to repair %v, want %v", c.host, c.active, got, c.want)
		}
	}
}

// No repair succeeds, and the first volumes are due again before the last ones were asked for.
func TestMaintenanceGivesEveryVolumeATurn(t *testing.T) {
	const volumes = maintainLooked + 6
	kv, _ := detachedOn(t, volumes)
	var m maintenance
	asked := map[string]bool{}
	for i := range time.Duration(volumes) {
		for _, name := range repairsFor(&m, kv, "h1", 0, i*maintainAgain/4) {
			asked[name] = true
		}
	}
	if len(asked) != volumes {
		t.Errorf("only %d of %d volumes got a turn", len(asked), volumes)
	}
}

// A detached volume with damaged blocks is repaired by the host that has them. If the damage stays,
// the tries become rarer, whatever other hosts report.
func TestMaintenanceRepairsDamageOfDetachedVolume(t *testing.T) {
	kv, do := detachedOn(t, 2)
	var m maintenance
	var now time.Duration
	during := func(d time.Duration, damaged ...uint64) (asked []string) {
		m.noteDamage("h2", []*pb.StoreUsage{{}, {DamagedVolumes: damaged}})
		for began := now; now < began+d; now += 2 * time.Second {
			for _, host := range []string{"h1", "h2"} {
				repair, _, _ := m.find(kv, host, 0, now, factsOf(nil, func(*pb.Volume) bool { return false }, func(string) bool { return true }))
				for _, name := range repair {
					asked = append(asked, fmt.Sprint(host, " ", name, " ", now-began))
				}
			}
		}
		return asked
	}
	id := state.VolumeByName(kv, "v1").Id
	want := []string{"h2 v1 0s", "h2 v1 30s", "h2 v1 1m30s", "h2 v1 3m30s"}
	for range 2 {
		if got := during(5*time.Minute, id); !slices.Equal(got, want) {
			t.Errorf("with damage: %q, want %q", got, want)
		}
		if got := during(time.Minute); got != nil {
			t.Errorf("without damage: %q", got)
		}
	}
	do(&pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: "h2", Seconds: 600}}})
	want = []string{"h1 v1 0s", "h1 v1 30s", "h1 v1 1m30s", "h1 v1 3m30s"}
	if got := during(5*time.Minute, id); !slices.Equal(got, want) {
		t.Errorf("with damage on a host in maintenance: %q, want %q", got, want)
	}
}

// A scrub of one disk after another finds damage that the earlier sessions could not have repaired.
func TestDamageOnAnotherStoreEndsTheLongPause(t *testing.T) {
	kv, _ := detachedOn(t, 2)
	var m maintenance
	damaged := []uint64{state.VolumeByName(kv, "v1").Id}
	var asked []time.Duration
	for now := time.Duration(0); now < 3*time.Minute; now += 2 * time.Second {
		stores := []*pb.StoreUsage{{Store: []byte{1}, DamagedVolumes: damaged}, {Store: []byte{2}}}
		if now > 90*time.Second {
			stores[0].DamagedVolumes, stores[1].DamagedVolumes = nil, damaged
		}
		m.noteDamage("h2", stores)
		if repair, _, _ := m.find(kv, "h2", 0, now, factsOf(nil, func(*pb.Volume) bool { return false }, func(string) bool { return true })); len(repair) > 0 {
			asked = append(asked, now)
		}
	}
	if got, want := fmt.Sprint(asked), "[0s 30s 1m30s 2m0s]"; got != want {
		t.Errorf("repairs at %s, want %s", got, want)
	}
}
