package state

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A task with an empty scope may send nothing but its own reports, whichever commands exist.
func TestTaskWithoutScopeMayOnlyReport(t *testing.T) {
	c := newTaskCluster(t)
	task := TaskByID(c.kv, c.runTask(nil).Id)
	ops := (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		cmd := &pb.Command{}
		cmd.ProtoReflect().Mutable(ops.Get(i))
		if op := cmd.GetNameSnapshots(); op != nil {
			op.Cuts = []*pb.Cut{{VolumeId: 1}}
		}
		if name := ops.Get(i).Name(); TaskMay(c.kv, task, cmd) == nil != (name == "update_task" || name == "note" || name == "report_run") {
			t.Errorf("%s: %v", name, TaskMay(c.kv, task, cmd))
		}
	}
}

func TestTaskChangesOnlyItsOwnSnapshots(t *testing.T) {
	c := newTaskCluster(t)
	c.filled("other", 1)
	for name, owner := range map[string]string{"users": "", "base": "backup:x", "hourly": "policy:hourly", "daily": "policy:daily"} {
		c.ok(c.cutOf("v", name, owner))
	}
	row, err := (&apply{kv: c.kv}).startTask(&pb.Task{Kind: "test", Policy: "hourly", Scope: &pb.TaskScope{WriteVolumes: []uint64{1}}})
	if err != nil {
		t.Fatal(err)
	}
	at := c.assignTask(row.Id, "host-1")
	update := func(op *pb.UpdateSnapshot) *pb.Command {
		op.Volume = "v"
		return &pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: op}}
	}
	mine := TaskOwner(at.Id)
	for _, cmd := range []*pb.Command{deleteSnap("v", "users"), deleteSnap("v", "daily"), deleteSnap("v", "base"), remove("v"), rollback("v", "users"), create("new"),
		update(&pb.UpdateSnapshot{Name: "users", Owner: &mine}), update(&pb.UpdateSnapshot{Name: "users", Release: "audit"}),
		c.cutOf("v", "new", "policy:daily"), c.cutOf("other", "new", "")} {
		c.rejected(sentBy(at, cmd), status.Permission)
	}
	c.ok(sentBy(at, deleteSnap("v", "hourly")))
	c.ok(sentBy(at, c.cutOf("v", "next", "policy:hourly")))
	c.ok(cancelOf(at.Id))
	if snapshot(c.volume("v"), "next").GetOwner() != "policy:hourly" {
		t.Errorf("the policy's snapshot has not outlasted its task: %v", c.volume("v"))
	}
}

func TestBackupTaskLeavesItsBase(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(&pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: &pb.Repository{Name: "r", Id: "x", Url: "/r", Hosts: []string{"host-3"}}}}})
	c.ok(c.cutOf("v", "old", "backup:x"))
	s := &pb.TaskScope{ReadVolumes: []uint64{1}, Repository: "r"}
	id := c.runTask(s).Id
	c.taskIs(id, taskQueued) // host-2 is not one of the repository's
	at, base := c.assignTask(id, "host-3"), "backup:x"
	c.ok(sentBy(at, c.cutOf("v", "new", "")))
	c.ok(sentBy(at, &pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: "v", Name: "new", Owner: &base}}}))
	c.ok(sentBy(at, deleteSnap("v", "old")))
	c.ok(reportOf(at, &pb.UpdateTask{State: taskDone}))
	if snapshot(c.volume("v"), "new").GetOwner() != base {
		t.Errorf("%v", c.volume("v"))
	}
}

func TestTaskCallsFollowTheScope(t *testing.T) {
	c := newTaskCluster(t)
	written := c.filled("written", 1)
	c.filled("disk", 1)
	c.filled("other", 1)
	c.ok(stoppedVM("vm", "disk"))
	at := c.runTask(&pb.TaskScope{ReadVolumes: []uint64{1}, WriteVolumes: []uint64{written.Id}, Vm: "vm", Creates: true})
	c.ok(sentBy(at, create("own")))
	for _, x := range []struct {
		host, method, volume, vm string
		want                     status.Kind
	}{
		{"host-2", "BorrowVolume", "v@s", "", status.OK},
		{"host-2", "PrepareCut", "disk", "", status.OK},
		{"host-2", "FlattenVolume", "written", "", status.OK},
		{"host-2", "DetachVolume", "own", "", status.OK},
		{"host-2", "ShowVM", "", "vm", status.OK},
		{"host-1", "BorrowVolume", "v", "", status.Permission},
		{"host-2", "BorrowVolume", "other", "", status.Permission},
		{"host-2", "FlattenVolume", "v", "", status.Permission},
		{"host-2", "DetachVolume", "written", "", status.Permission},
		{"host-2", "AttachVolume", "own", "", status.Permission},
		{"host-2", "ExecVM", "", "vm", status.Permission},
		{"host-2", "DiffVolume", "", "", status.NotFound},
	} {
		if err := TaskMayCall(c.kv, &pb.TaskCall{Task: at, Host: x.host, Method: x.method, Volume: x.volume, Vm: x.vm}); status.Of(err) != x.want {
			t.Errorf("%v: %v", x, err)
		}
	}
	for method := range taskCalls {
		if pb.File_proto_pb_host_proto.Services().ByName("HostControl").Methods().ByName(protoreflect.Name(method)) == nil {
			t.Errorf("hosts have no method %s", method)
		}
	}
	for give, may := range map[[2]string]bool{{"v", "host-1"}: true, {"v@s", "host-2"}: true, {"own", "host-2"}: true, {"v", "host-2"}: false, {"other@s", "host-2"}: false} {
		if err := TaskMayGive(c.kv, TaskByID(c.kv, at.Id), &pb.GiveVolume{Volume: give[0], Host: give[1]}); err == nil != may {
			t.Errorf("giving %v: %v", give, err)
		}
	}
}

// A tenant's task loses a volume that moves to another tenant.
func TestTenantsTaskStaysInItsTenant(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(detachOf(c.volume("v")))
	move := func(tenant string) {
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: tenant}}})
		c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", Tenant: &tenant}}})
	}
	of := func(s *pb.TaskScope) *pb.Command {
		cmd := newTaskOf(s)
		cmd.GetCreateTask().Task.Tenant = "acme"
		return cmd
	}
	c.rejected(of(&pb.TaskScope{ReadVolumes: []uint64{1}}), status.NotFound)
	c.rejected(of(&pb.TaskScope{Metadata: true}), status.Permission)
	move("acme")
	call := &pb.TaskCall{Task: c.assignTask(c.ok(of(&pb.TaskScope{ReadVolumes: []uint64{1}})).Task.Id, "host-1"), Method: "DiffVolume", Volume: "v"}
	before := TaskMayCall(c.kv, call)
	move("other")
	if after := TaskMayCall(c.kv, call); before != nil || status.Of(after) != status.NotFound {
		t.Errorf("before: %v; after: %v", before, after)
	}
}
