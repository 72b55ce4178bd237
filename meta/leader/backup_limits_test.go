package leader_test

import (
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// addTenant gives tenant acme volumes, a repository and the policy acme.p, which edit may change.
func (r *policyRig) addTenant(edit func(*pb.ProtectionPolicy), volumes ...string) {
	for _, name := range volumes {
		r.Create(&pb.CreateVolume{Name: name, Tenant: "acme"})
	}
	r.Do(&pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: &pb.Repository{Name: "own", Id: "own", Url: "/own", Hosts: []string{"b"}, Tenant: "acme"}}}})
	p := metarig.Hourly("own")
	p.Name, p.Tenant = "acme.p", "acme"
	edit(p)
	r.Do(metarig.PutPolicy(p))
}

func TestScheduledWorkLeavesASlotFree(t *testing.T) {
	r := newPolicyRig(t, "a", "b", "c", "d")
	r.Lead(8 * 24 * time.Hour)
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	if err := r.Term.Sweep(r.Boot); err != nil {
		t.Fatal(err)
	}
	r.Lead(time.Second)
	r.Lead(time.Second)
	r.Do(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "restore", Scope: &pb.TaskScope{Repository: "safe"}}}}})
	r.Lead(time.Second)
	if len(r.Running(state.SweepKind)) != 2 || len(r.Running(policy.RunKind)) != 1 || len(r.Running("restore")) != 1 {
		t.Errorf("running: %v", state.RunningTasks(r.KV))
	}
}

func TestTenantsPoliciesLeaveASlotForTheClusters(t *testing.T) {
	r := newPolicyRig(t)
	r.addTenant(func(*pb.ProtectionPolicy) {}, "acme.a", "acme.b", "acme.c", "acme.d")
	r.Lead(time.Second)
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.Lead(time.Second)
	if runs := r.Running(policy.RunKind); len(runs) != 3 || runs[2].Tenant != "" {
		t.Errorf("running: %v", runs)
	}
}

func TestTenantsDrillDoesNotHoldUpTheClusters(t *testing.T) {
	r := newPolicyRig(t)
	r.Percent = 80
	r.addTenant(func(p *pb.ProtectionPolicy) { p.DrillEverySeconds = 3600 }, "acme.a", "acme.b")
	r.run(time.Minute, 10*time.Second)
	p := metarig.Hourly("safe")
	p.DrillEverySeconds = 3600
	r.Do(metarig.PutPolicy(p))
	for range 2 {
		r.run(time.Minute, 10*time.Second)
		drills := r.Running(policy.DrillKind)
		if len(drills) != 2 || drills[0].Tenant == drills[1].Tenant || drills[0].Scope.Creates {
			t.Fatalf("drills: %v", drills)
		}
		r.End(drills[0], nil)
	}
}

// allocate places the first chunks of a volume.
func (r *policyRig) allocate(name string, chunks uint32) (*pb.Command, error) {
	v := state.VolumeByName(r.KV, name)
	op := &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision}
	for i := range chunks {
		op.Indices = append(op.Indices, i)
	}
	cmd := &pb.Command{Op: &pb.Command_Allocate{Allocate: op}}
	_, err := r.Term.Prepare(cmd, r.Boot)
	return cmd, err
}

func TestDrillThatBootsReservesItsSpace(t *testing.T) {
	r := newPolicyRig(t)
	r.Lead(time.Second)
	boots := func(p *pb.ProtectionPolicy) { p.DrillEverySeconds, p.Boot = 3600, true }
	r.addTenant(boots, "acme.os")
	cmd, err := r.allocate("acme.os", 12)
	if err != nil {
		t.Fatal(err)
	}
	r.Do(cmd)
	vm := &pb.VM{Name: "acme.web", Volume: "acme.os", Desired: "stopped", Cpus: 1, MemoryBytes: 1 << 30, Needs: &pb.VMNeeds{Tenant: "acme"}}
	r.Do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: vm}}})
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.Change(boots)

	r.Percent, r.Up = 66, "b" // each store has 512 MiB for drills, and one needs 768 MiB
	r.run(4*time.Hour, 5*time.Minute)
	if st := r.Status("acme.web"); len(r.Running(policy.DrillKind)) != 0 || !strings.Contains(st.DrillBlocked, "70 %") || !st.DrillOverdue {
		t.Fatalf("without space: %v", st)
	}
	r.Up = "ab"
	r.run(time.Minute, 10*time.Second)
	drills := r.Running(policy.DrillKind)
	if len(drills) != 1 {
		t.Fatalf("with space for one: %v", drills)
	}

	r.Do(&pb.Command{Task: metarig.Attempt(drills[0]), Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "acme.scratch", SizeBytes: 1 << 30, Replicas: 1}}})
	r.Do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "acme.scratch", Host: "b", Session: "drill", Borrow: true, Task: metarig.Attempt(drills[0])}}})
	for percent, want := range map[uint64]status.Kind{70: status.OK, 80: status.NoSpace} {
		r.Percent = percent
		r.Lead(time.Second)
		_, drill := r.allocate("acme.scratch", 1)
		if _, guest := r.allocate("acme.os", 13); status.Of(drill) != want || guest != nil {
			t.Errorf("at %d %%, the drill gets %v, and a guest %v", percent, drill, guest)
		}
	}
	r.Percent = 66
	r.End(drills[0], status.Errorf(status.NoSpace, "no store is left"))
	r.run(time.Minute, 10*time.Second)
	if next := r.Running(policy.DrillKind); len(next) != 1 {
		t.Errorf("after the first drill: %v", next)
	}
}

func TestClustersPolicyIgnoresATenantsSnapshotQuota(t *testing.T) {
	r := newPolicyRig(t)
	r.Create(&pb.CreateVolume{Name: "acme.db", Tenant: "acme"})
	r.Do(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", SnapshotQuota: new(uint64(1))}}})
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.run(time.Minute, 10*time.Second)
	if err := r.Snapshot(nil, "mine", "", 1); err != nil {
		t.Fatal(err)
	}
	r.run(6*time.Hour, 5*time.Minute)
	if st := r.Status("acme.db"); st.Record.Run.Last.Failed || len(r.Snapshots("acme.db")) != 4 {
		t.Errorf("snapshots %v after {%v}", r.Snapshots("acme.db"), st.Record.Run.Last)
	}
	if err := r.Snapshot(nil, "more", policy.Owner("acme.p"), 1); status.Of(err) != status.NoSpace {
		t.Errorf("a snapshot of the tenant's own policy: %v", err)
	}
}

func TestStallsCountAsRestarts(t *testing.T) {
	r := newPolicyRig(t)
	id := r.Do(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: state.SweepTask("safe")}}}).Task.Id
	r.Lead(time.Second)
	for range 3 {
		r.Do(&pb.Command{Task: metarig.Attempt(state.TaskByID(r.KV, id)), Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{Begin: true}}})
		r.Lead(time.Second)
		r.Lead(leader.TaskStall)
	}
	if task := state.TaskByID(r.KV, id); task.Restarts != 3 || !strings.Contains(task.RestartReason, "no progress") {
		t.Errorf("%v", task)
	}
}
