package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func removalOfTenant(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: name}}}
}

func removalOfVM(name string, keepSeconds int64) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: name, KeepSeconds: keepSeconds}}}
}

func TestTenantSeesNoEventOfAnEarlierOneOfItsName(t *testing.T) {
	for _, version := range []uint32{6, Format} {
		c := newCluster(t)
		c.raise(version)
		c.ok(creationOfTenant("acme"))
		c.as("tenant/acme/ann", noteOf("earlier"))
		c.as("tenant/acme/ann", create("Refused"))
		c.ok(removalOfTenant("acme"))
		c.ok(creationOfTenant("acme"))
		c.as("tenant/acme/ann", noteOf("later"))
		for _, then := range []uint32{version, Format} {
			c.raise(then)
			if got := (scope{c.kv, "acme"}).events(nil); len(got) != 1 || got[0].What != "later" {
				t.Errorf("logged in state version %d, and read in %d: %v", version, then, got)
			}
		}
		if n := len(Events(c.kv, 0, 0)); uint64(n) != doneEvents.size(c.kv)+refusedEvents.size(c.kv) || refusedEvents.size(c.kv) != 1 {
			t.Errorf("not all of %d events are in their shares", n)
		}
	}
}

func TestTenantInheritsNothingFromAnEarlierOneOfItsName(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(creationOfTenant("acme"))
	c.ok(&pb.Command{Op: &pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{Network: &pb.Network{Name: "n", Bridge: "br0", Tenants: []string{"acme"}}}}})
	c.vmOf("acme.a", 1, &pb.VMNeeds{Tenant: "acme"})
	c.vmOf("acme.b", 1, &pb.VMNeeds{Tenant: "acme"})
	c.ok(removalOfVM("acme.b", 3600))
	task := newTaskOf(nil)
	task.GetCreateTask().Task.Tenant = "acme"
	id := c.ok(task).Task.Id
	c.ok(removalOfTenant("acme"))
	c.ok(creationOfTenant("acme"))

	s := scope{c.kv, "acme"}
	if s.vm("acme.a") == nil || VMByName(c.kv, "acme.a").TenantChanges != 1 || len(theirDeletedVMs("acme", DeletedVMs(c.kv))) > 0 || len(DeletedVMs(c.kv)) != 1 {
		t.Errorf("VMs: %v, deleted: %v", VMs(c.kv), DeletedVMs(c.kv))
	}
	if c.taskIs(id, taskCancelled); s.task(id) == nil || activeTasks(c.kv, "acme") != 0 {
		t.Errorf("task: %v", TaskByID(c.kv, id))
	}
	if n := one[pb.Network](c.kv, key(tNetwork, "n")); len(n.Tenants) > 0 {
		t.Errorf("network: %v", n)
	}
}

func TestTenantKnowsUntilWhenItsNameWasAnothers(t *testing.T) {
	c := newCluster(t)
	create := func(name string) int64 {
		c.ok(creationOfTenant(name))
		return tenantNamed(c.kv, name).FormerUntilUnixNs
	}
	c.raise(8)
	create("acme")
	create("early")
	c.ok(removalOfTenant("acme"))
	c.ok(removalOfTenant("early"))
	if until := create("acme"); until != 0 {
		t.Errorf("state version 8 records %d", until)
	}
	c.raw(&pb.Command{ClockNs: 1e9, Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: Format}}})
	upgraded, removal := create("early"), removalOfTenant("acme")
	removal.ClockNs = 2e9
	c.ok(removal)
	if removed := create("acme"); upgraded == 0 || removed <= upgraded || create("other") != upgraded {
		t.Errorf("the upgrade was at %d, and the removal at %d", upgraded, removed)
	}

	c = newCluster(t)
	c.raise(Format)
	if until := create("acme"); until != 0 {
		t.Errorf("a new cluster records %d", until)
	}
}

func TestVMCountsItsTenants(t *testing.T) {
	c := newTaskCluster(t)
	created := c.vmOf("a", 1, &pb.VMNeeds{Tenant: "acme"}).CreatedUnixNs
	for _, tenant := range []string{"globex", "globex", "acme"} {
		c.edit("a", func(vm *pb.VM) { vm.Needs.Tenant, vm.TenantChanges = tenant, 0 })
	}
	c.ok(removalOfVM("a", 3600))
	if vm := c.ok(undeleteVM(&pb.UndeleteVM{Vm: "a"})).Vm; vm.TenantChanges != 2 || vm.CreatedUnixNs != created || VMDisposals(c.kv) != 3 {
		t.Errorf("%v after %d disposals", vm, VMDisposals(c.kv))
	}
}

func TestTaskDoesNotPassToALaterVMOfTheSameName(t *testing.T) {
	c := newTaskCluster(t)
	c.vmOf("a", 1, nil)
	id := c.ok(newTaskOf(&pb.TaskScope{Vm: "a"})).Task.Id
	c.ok(removalOfVM("a", 0))
	c.vmOf("a", 1, nil)
	if c.taskIs(id, taskCancelled); hasPrefix(c.kv, key(tTaskIndex, "m")) {
		t.Error("the task stays in the index")
	}
}

func TestRestoredMetadataGivesNoIDAgain(t *testing.T) {
	c := newTaskCluster(t)
	tenants, vms := map[uint64]bool{}, map[uint64]bool{}
	for _, c := range []*cluster{c.restored(1), c.restored(1 << 40), c} {
		c.ok(creationOfTenant("acme"))
		c.vmOf("a", 1, nil)
		tenants[one[pb.Tenant](c.kv, key(tTenant, "acme")).Id], vms[c.ok(removalOfVM("a", 3600)).DeletedVm.Vm.Id] = true, true
	}
	if len(tenants) != 3 || len(vms) != 3 {
		t.Errorf("ids of tenants: %v, of VMs: %v", tenants, vms)
	}
}
