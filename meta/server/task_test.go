package server

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// taskTrio is a cluster with authentication, the hosts host-1, which runs tasks, and host-2, an
// administrator ann, a user bob of tenant acme, and the volumes acme.v (id 1) and other.
type taskTrio struct {
	*trio
	keys           map[string]*keyring.Ring
	host, ann, bob *client.Client
}

func newTaskTrio(t *testing.T) *taskTrio {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "host/host-2", "user/ann", "tenant/acme/bob")
	tr := &taskTrio{trio: newTrio(t, func(_ int, c *Config) { c.Keys, c.part = keys[keyring.AnyMeta+c.ID], 4096 }), keys: keys}
	tr.host, tr.ann, tr.bob = tr.as(keys["host/host-1"]), tr.as(keys["user/ann"]), tr.as(keys["tenant/acme/bob"])
	tr.raised()
	ctx := tr.ctx()
	hostUp(t, ctx, tr.host, 1)
	hostUp(t, ctx, tr.as(keys["host/host-2"]), 2)
	must(t, ctx, tr.host, &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-1", DataAddr: "host-1:1", Features: state.Features()}}}})
	must(t, ctx, tr.bob, create("acme.v"))
	must(t, ctx, tr.ann, create("other"))
	return tr
}

func startTask(kind string, arguments []byte, s *pb.TaskScope) *pb.Command {
	return &pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: kind, Arguments: arguments, Scope: s, Tenant: "other"}}}}
}

func taskQuery(id uint64) *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_Tasks{Tasks: &pb.TaskQuery{Id: id}}}
}

// assigned waits until host-1 is to run a task.
func (tr *taskTrio) assigned(id uint64) (at *pb.TaskAttempt) {
	until(tr.t, func() string {
		rep, err := tr.host.Renew(tr.ctx(), &pb.RenewRequest{Host: "host-1"})
		for _, at = range rep.GetTasks() {
			if at.Id == id {
				must(tr.t, tr.ctx(), tr.worker("host/host-1", at), &pb.Command{Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{Begin: true}}})
				return ""
			}
		}
		return fmt.Sprintf("task %d is not assigned: %v", id, err)
	})
	return at
}

func (tr *taskTrio) worker(key string, at *pb.TaskAttempt) *client.Client {
	c := client.New(client.Config{Addrs: tr.addrs(), Keys: tr.keys[key], Task: at})
	tr.t.Cleanup(func() {
		if err := c.Close(); err != nil {
			tr.t.Error(err)
		}
	})
	return c
}

func (tr *taskTrio) gets(want status.Kind, c *client.Client, req any) {
	tr.t.Helper()
	var err error
	switch req := req.(type) {
	case *pb.Command:
		_, err = c.Do(tr.ctx(), req)
	case *pb.QueryRequest:
		_, err = c.Query(tr.ctx(), req)
	case *pb.BackupRequest:
		err = c.Backup(tr.ctx(), &bytes.Buffer{})
	}
	if status.Of(err) != want {
		tr.t.Errorf("%T %v: %v, want %v", req, req, err, want)
	}
}

func TestTaskHasOnlyItsCreatorsRights(t *testing.T) {
	tr := newTaskTrio(t)
	ctx := tr.ctx()
	volume := func(name string) *pb.QueryRequest { return &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}} }
	give := func(name string) *pb.QueryRequest {
		return &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: name, Host: "host-1"}}}
	}
	tr.gets(status.NotFound, tr.bob, startTask("backup", nil, &pb.TaskScope{ReadVolumes: []uint64{2}}))
	tr.gets(status.Permission, tr.bob, startTask("import", nil, nil))
	bobs := must(t, ctx, tr.bob, startTask("restore", nil, &pb.TaskScope{ReadVolumes: []uint64{1}, Creates: true})).Task
	anns := must(t, ctx, tr.ann, startTask("import", bytes.Repeat([]byte("secret"), 1000), &pb.TaskScope{Metadata: true})).Task
	if bobs.Tenant != "acme" || bobs.Creator != "tenant/acme/bob" || anns.Tenant != "" {
		t.Fatalf("%v and %v", bobs, anns)
	}
	at := tr.assigned(bobs.Id)
	w := tr.worker("host/host-1", at)

	tr.gets(status.Permission, tr.host, create("acme.new")) // the host itself may not
	tr.gets(status.Permission, tr.worker("host/host-2", at), create("acme.new"))
	tr.gets(status.Permission, tr.worker("user/ann", at), create("acme.new"))
	tr.gets(status.Invalid, w, create("new"))
	if v := must(t, ctx, w, create("acme.new")).Volume; v.Tenant != "acme" || v.Owner != state.TaskOwner(bobs.Id) {
		t.Errorf("the task has created %v", v)
	}
	tr.gets(status.Permission, w, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{}}})
	tr.gets(status.Permission, w, startTask("backup", nil, nil))
	tr.gets(status.NotFound, w, volume("other"))
	tr.gets(status.NotFound, w, &pb.QueryRequest{Q: &pb.QueryRequest_VmSnapshots{VmSnapshots: &pb.VMSnapshotQuery{Vm: "acme.none"}}})
	tr.gets(status.NotFound, w, give("other"))
	tr.gets(status.Permission, tr.host, attachOn("acme.v", "host-1"))
	tr.gets(status.OK, w, give("acme.v"))
	tr.gets(status.OK, tr.host, attachOn("acme.v", "host-1"))
	tr.gets(status.Permission, w, &pb.BackupRequest{})
	tr.gets(status.Permission, tr.host, &pb.BackupRequest{})
	tr.gets(status.OK, tr.worker("host/host-1", tr.assigned(anns.Id)), &pb.BackupRequest{})

	tr.gets(status.NotFound, tr.bob, taskQuery(anns.Id))
	tr.gets(status.NotFound, tr.bob, &pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: anns.Id}}})
	if rep, err := tr.bob.Query(ctx, taskQuery(0)); err != nil || len(rep.Tasks) != 1 || rep.Tasks[0].Host != "h1" {
		t.Errorf("the tenant's list: %v, %v", rep, err)
	}
	for c, sees := range map[*client.Client]bool{tr.ann: true, tr.host: false} {
		if rep, err := c.Query(ctx, taskQuery(0)); err != nil || len(rep.Tasks) != 2 || rep.Tasks[1].Arguments != nil != sees {
			t.Errorf("may see the arguments: %v; %d tasks, %v", sees, len(rep.GetTasks()), err)
		}
	}

	tr.stop(tr.leader())
	tr.gets(status.OK, w, volume("acme.new"))
	changed := tr.bob.WatchTask(ctx, bobs.Id)
	<-changed // the watch has begun
	must(t, ctx, tr.ann, &pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: bobs.Id}}})
	select {
	case <-changed:
	case <-ctx.Done():
		t.Error("the tenant's user is not told that the task has ended")
	}
	tr.gets(status.Fenced, w, volume("acme.v"))
	tr.gets(status.Fenced, w, create("acme.late"))
	tr.gets(status.NotFound, tr.ann, volume("acme.new"))
}
