package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func withSnapshots(n int, owner string) Volume {
	v := &pb.Volume{Layers: []*pb.Layer{{State: pb.LayerState_LAYER_STATE_OPEN}}}
	for range n {
		v.Layers = append(v.Layers, &pb.Layer{State: pb.LayerState_LAYER_STATE_SNAPSHOT, Name: "s", Owner: owner})
	}
	w := Volume{ID: 1, Name: "v"}
	w.Layers(v)
	return w
}

func cloneChain(depth int) (vs []Volume) {
	vs = []Volume{{ID: 1, Name: "c0"}}
	for i := range uint64(depth) {
		vs = append(vs, Volume{ID: i + 2, Name: fmt.Sprint("c", i+1), Origin: &Origin{VolumeID: i + 1}})
	}
	return vs
}

func withHolds(n int) Volume {
	v := Volume{Name: "v"}
	v.Layers(&pb.Volume{Layers: []*pb.Layer{{State: pb.LayerState_LAYER_STATE_SNAPSHOT, Holds: make([]string, n)}, {Id: 1}}})
	return v
}

func TestLimitsAreReportedBeforeTheyAreReached(t *testing.T) {
	for _, c := range []struct {
		volumes []Volume
		oldHost bool
		want    string // "": no finding
	}{
		{[]Volume{withSnapshots(460, "")}, false, ""},
		{[]Volume{withSnapshots(461, "")}, false, "limit of 512 snapshots: v (461)"},
		{[]Volume{withSnapshots(231, state.OwnerClone)}, false, "limit of 256 snapshots taken for clones: v (231)"},
		{[]Volume{withSnapshots(600, "policy:p")}, false, ""},
		{[]Volume{withSnapshots(1010, "policy:p")}, false, "limit of 1119 snapshots of all owners"},
		{[]Volume{withSnapshots(49, "")}, true, ""},
		{[]Volume{withSnapshots(50, "")}, true, "upgrading all hosts"},
		{[]Volume{withHolds(6)}, false, ""},
		{[]Volume{withHolds(7)}, false, "limit of 8 holds on one snapshot: v (7)"},
		{cloneChain(12), false, ""},
		{cloneChain(13), false, "limit of 15 levels of clones: c13 (13)"},
	} {
		w := &Cluster{Meta: []MetaNode{{Uses: state.Format}}, Hosts: []Host{{features: state.Features()}}, Volumes: c.volumes}
		if c.oldHost {
			w.Hosts = append(w.Hosts, Host{})
		}
		got := limitHealth(w)
		if c.want == "" && len(got) > 0 || c.want != "" && (len(got) != 1 || !strings.Contains(got[0].sentence(), c.want)) {
			t.Errorf("%+v, want %q", got, c.want)
		}
	}
}

func TestLimitsOfTheClusterAreReportedFrom90Percent(t *testing.T) {
	tasks := func(tenant string) func(*Cluster, int) {
		return func(w *Cluster, n int) {
			w.Tasks = append(slices.Repeat([]*pb.Task{{Tenant: tenant}}, n), &pb.Task{Tenant: tenant, State: pb.TaskState_TASK_STATE_DONE})
		}
	}
	policies := func(tenant string) func(*Cluster, int) {
		return func(w *Cluster, n int) {
			w.Protection = &Protection{Policies: slices.Repeat([]Policy{{Owner: tenant}}, n)}
		}
	}
	keys := func(names int) func(*Cluster, int) {
		return func(w *Cluster, n int) {
			w.Keys = &pb.Trust{}
			for i := range n {
				w.Keys.Keys = append(w.Keys.Keys, &pb.Identity{Name: fmt.Sprint("user/", i%names), RemovedUnixNs: int64(i)})
			}
		}
	}
	volumes := func(w *Cluster, n int) {
		v := withSnapshots(40, "")
		v.Members = []Member{{Store: "0123456789"}}
		w.Hosts = []Host{{Name: "h", Stores: []Store{{ID: "0123456789", Capacity: 1 << 40}, {ID: "other", Capacity: 1 << 30}}}}
		w.Volumes = slices.Repeat([]Volume{v}, n)
	}
	for _, c := range []struct {
		fill func(w *Cluster, n int)
		from int
		want string
	}{
		{tasks(""), 9000, "limit of 10000 unfinished tasks: it has 9000"},
		{tasks("acme"), 1800, "limit of 2000 unfinished tasks: acme (1800)"},
		{policies(""), 922, "limit of 1024 policies"},
		{policies("acme"), 15, "limit of 16 policies: acme (15)"},
		{keys(100), 18_000, "limit of 20000 keys"},
		{keys(1), 900, "user/0 (900)"},
		{func(w *Cluster, n int) { w.Repositories = n }, 922, "limit of 1024 repositories"},
		{func(w *Cluster, n int) { w.Networks = n }, 3687, "limit of 4096 networks"},
		{func(w *Cluster, n int) {
			w.Hosts = []Host{{Name: "h"}}
			w.Hosts[0].Fresh(&pb.HostStatusReply{AttachedSnapshots: uint32(n)})
		}, 58, "limit of 64 attached snapshots: h (58)"},
		{volumes, 3545, "01234567 on h (148890 of 165389 entries)"},
	} {
		below, at := &Cluster{}, &Cluster{}
		c.fill(below, c.from-1)
		c.fill(at, c.from)
		if early, got := limitHealth(below), limitHealth(at); len(early) > 0 || len(got) != 1 || !strings.Contains(got[0].What, c.want) {
			t.Errorf("%+v and then %+v, want nothing and then %q", early, got, c.want)
		}
	}
}
