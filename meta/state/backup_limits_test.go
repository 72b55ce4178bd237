package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestBandwidthLimitIsSharedAmongHostsThatObeyIt(t *testing.T) {
	c := newTaskCluster(t)
	limited := func(rate uint64) *pb.Command {
		return putRepositoryOf(func(r *pb.Repository) { r.BytesPerSecond, r.WrappedBy, r.Secrets = rate, "", nil })
	}
	register := func(features ...string) {
		for _, h := range Hosts(c.kv) {
			h.Features = features
			c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
		}
	}
	c.refused(status.Unsupported, "upgrade it", limited(1<<20))
	register(Features()...)
	c.refused(status.Invalid, "too low", limited(1000))
	c.ok(limited(1 << 20))
	for _, host := range []string{"host-1", "host-2"} {
		c.assignTask(c.ok(newTaskOf(&pb.TaskScope{Repository: "nas"})).Task.Id, host)
		c.assignTask(c.ok(newTaskOf(&pb.TaskScope{})).Task.Id, host)
	}
	queued := c.ok(newTaskOf(&pb.TaskScope{Repository: "nas"})).Task
	if found, err := RepositoriesFor(c.kv, "", "nas"); err != nil || found[0].SharingTasks != 2 {
		t.Errorf("%v, %v", found, err)
	}
	register(FeatureTasks)
	if able, err := TaskHosts(c.kv, queued, Hosts(c.kv)); status.Of(err) != status.Unsupported {
		t.Errorf("after a downgrade: %v, %v", able, err)
	}
}

func TestUpgradeSeparatesTenantsDrillsAndSnapshots(t *testing.T) {
	c := newTaskClusterAt(t, TaskFormat)
	v := c.volume("v")
	v.Tenant = "acme"
	for i, owner := range []string{"", "policy:p", "policy:acme.p"} {
		v.Layers = append(v.Layers, &pb.Layer{Id: uint32(i), Owner: owner, State: pb.LayerState_LAYER_STATE_SNAPSHOT})
	}
	put(c.kv, key(tVolume, v.Id), v)
	a, p := &apply{kv: c.kv}, &pb.ProtectionPolicy{Name: "acme.p", Tenant: "acme"}
	spec := &pb.Task{Kind: "test", Policy: p.Name, Tenant: p.Tenant}
	if err := a.startDrill(p, a.protection(p.Name, &pb.PolicySubject{VolumeId: v.Id}), &pb.SchedulePolicy{Task: spec}); err != nil {
		t.Fatal(err)
	}
	id, before := Drilling(c.kv).GetId(), tenantNamed(c.kv, "acme").Snapshots
	c.raise(Format)
	if after := tenantNamed(c.kv, "acme").Snapshots; before != 3 || after != 2 || Drilling(c.kv) != nil || drillOf(c.kv, "acme").GetId() != id {
		t.Errorf("%d snapshots, then %d; the cluster's drill is {%v}", before, after, Drilling(c.kv))
	}
	if c.ok(cancelOf(id)); drillOf(c.kv, "acme") != nil {
		t.Error("a cancelled drill keeps its slot")
	}
}
