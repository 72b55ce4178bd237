package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// manyVolumes returns a cluster of three hosts whose volumes are out of sync on the last one.
func manyVolumes(lastUp bool) *Cluster {
	w := &Cluster{}
	var members []Member
	for i := range 3 {
		name, id := fmt.Sprint("h", i), fmt.Sprintf("%032x", i)
		w.Hosts = append(w.Hosts, Host{Name: name, Up: i < 2 || lastUp, Stores: []Store{{ID: id, Host: name, State: "ok", condition: pb.StoreUsage_OK, Capacity: 1 << 40}}})
		members = append(members, Member{Store: id, Host: name, InSync: i < 2})
	}
	for i := range 100 {
		v := Volume{ID: uint64(i + 1), Name: fmt.Sprint("v", i), Replicas: 3, Members: members, Health: state.Degraded}
		if i == 50 && !lastUp {
			v.Holder, v.Health = "h2", state.Unavailable
		}
		v.assessed = &pb.VolumeHealth{State: v.Health, ReplicasLeft: 2, Repair: pb.VolumeHealth_NO_DOMAIN}
		w.Volumes = append(w.Volumes, v)
	}
	w.Find(Findings(w, time.Now())...)
	return w
}

func problemsOfVolumes(w *Cluster) []Problem {
	return slices.DeleteFunc(w.ByCause(time.Now()), func(p Problem) bool { return p.Object == "users" || p.Object == "meta" })
}

func TestDeadHostIsOneProblem(t *testing.T) {
	ps := problemsOfVolumes(manyVolumes(false))
	if len(ps) != 1 {
		t.Fatalf("%d problems: %.500v", len(ps), ps)
	}
	p := ps[0]
	if p.What != "host h2 is down" || p.Severity != Critical || p.EffectCount != 101 || len(p.Effects) != listed || p.Effects[0].Severity != Critical {
		t.Errorf("%+v with %d effects", p.Finding, p.EffectCount)
	}
	if !strings.Contains(p.Next, "too few other hosts are in service to rebuild them") {
		t.Errorf("three hosts cannot rebuild a third replica, but the next step is: %s", p.Next)
	}
	if !slices.Equal(p.Unavailable.First, []string{"v50"}) || p.Degraded.Count != 99 || len(p.Degraded.First) != listed {
		t.Errorf("unavailable %v, degraded %v", p.Unavailable, p.Degraded)
	}
}

func TestCloneHasTheCauseOfItsOrigin(t *testing.T) {
	w := manyVolumes(false)
	w.Volumes = append(w.Volumes, Volume{ID: 200, Name: "clone", Origin: &Origin{VolumeID: 1}, Replicas: 2, Members: w.Volumes[0].Members[:2], Health: state.Degraded,
		assessed: &pb.VolumeHealth{State: state.Degraded, Cause: pb.VolumeHealth_ORIGIN, ReplicasLeft: 2}})
	w.Evidence = nil
	w.Find(Findings(w, time.Now())...)
	if ps := problemsOfVolumes(w); len(ps) != 1 || ps[0].Degraded.Count != 100 {
		t.Errorf("%d problems: %.500v", len(ps), ps)
	}
}

func TestResyncsOfAHostAreOneProblem(t *testing.T) {
	ps := problemsOfVolumes(manyVolumes(true))
	if len(ps) != 1 || ps[0].Object != "hosts/h2" || ps[0].EffectCount != 100 || ps[0].Degraded.Count != 100 {
		t.Errorf("%d problems: %.500v", len(ps), ps)
	}
}

func TestBackupIsRecentByItsPolicy(t *testing.T) {
	const day = 24 * 3600
	old := &PointAge{Created: "then", AgeSeconds: 5 * day}
	w := &Protection{Policies: []Policy{{Name: "daily", Repository: "r", EverySeconds: day}, {Name: "weekly", Repository: "r", BackupEverySeconds: 7 * day}},
		Volumes: []ProtectedVolume{{ID: 1, Policies: []string{"daily"}, Backup: old}, {ID: 2, Policies: []string{"weekly"}, Backup: old}, {ID: 3, Policies: []string{"daily"}}}}
	for id, want := range map[uint64]string{1: "then false", 2: "then true", 3: " false", 4: " false"} {
		if created, recent := w.LastBackup(id); fmt.Sprint(created, " ", recent) != want {
			t.Errorf("volume %d: %q, %v", id, created, recent)
		}
	}
}
