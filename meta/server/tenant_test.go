package server

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

var bob = keyring.Peer{Name: "tenant/acme/bob", Role: "tenant", Key: keyring.Key{1}}

// tenants is a state in which two tenants T have the same objects: a volume T.v (ids 1 and 2) with
// a snapshot s, a deleted volume T.gone, and a VM T.vm.
type tenants struct {
	t   *testing.T
	kv  *state.Mem
	seq uint64
}

func (c *tenants) do(cmd *pb.Command) *pb.Result {
	c.seq++
	cmd.Session, cmd.Seq, cmd.TimeUnixNs = "s", c.seq, 1
	return state.Apply(c.kv, cmd)
}

func (c *tenants) ok(cmd *pb.Command) *pb.Volume {
	c.t.Helper()
	res := c.do(cmd)
	if res.Status != 0 {
		c.t.Fatalf("%v: %s", cmd.Op, res.Detail)
	}
	return res.Volume
}

func newTenants(t *testing.T) *tenants {
	c := &tenants{t: t, kv: state.NewMem()}
	state.Apply(c.kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h", DataAddr: "data-addr", ControlAddr: "control", Cpus: 8, MemoryBytes: 1 << 40, Features: state.Features()}}}})
	c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: make([]byte, 16), Incarnation: 1, Host: "h", CapacityBytes: 1 << 40}}}})
	names := []string{"acme", "other"}
	for _, what := range []string{"v", "gone"} {
		for _, n := range names {
			c.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: n + "." + what, SizeBytes: 1 << 30, Replicas: 1, Tenant: n}}})
		}
	}
	for _, n := range names {
		v := c.ok(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: n + ".v", Host: "h", Session: "gw"}}})
		c.ok(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{make([]byte, 16)}}}}}})
		c.ok(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch}}})
		c.ok(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "s", Cuts: []*pb.Cut{{VolumeId: v.Id, SizeBytes: 1 << 30}}}}})
		c.ok(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
		c.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: n + ".gone", KeepSeconds: 1000}}})
		c.ok(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: n + ".vm", Volume: "x", Desired: "stopped", Needs: &pb.VMNeeds{Tenant: n}}}}})
	}
	return c
}

// asks returns the commands that tenant users may send, for the objects of tenant whom, whose
// volume v has the given id.
func asks(whom string, id uint64) []*pb.Command {
	v := whom + ".v"
	vm := &pb.VM{Name: whom + ".vm", Volume: "acme.v", Desired: "stopped"}
	return []*pb.Command{
		{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: v, Name: "acme.w"}}},
		{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: v, SizeBytes: 2 << 30}}},
		{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: v, KeepSeconds: 9}}},
		{Op: &pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{Volume: whom + ".gone", Name: "acme.back"}}},
		{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: id}}},
		{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: v}}},
		{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: v, SetTags: map[string]string{"a": "b"}}}},
		{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: v, Replicas: 1}}},
		{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "t", GiveUp: true, Cuts: []*pb.Cut{{VolumeId: id}}}}},
		{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: v, Name: "s"}}},
		{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: v, Name: "s", Release: "keep"}}},
		{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: v, Snapshot: "s", Name: "acme.clone"}}},
		{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: v, Snapshot: "s"}}},
		{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm}}},
		{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "acme.new", Volume: v, Desired: "stopped"}}}},
		{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: whom + ".vm"}}},
		{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: whom + ".vm", Revision: 1, Desired: "stopped"}}},
	}
}

// Every command that is allowed to tenant users works on their own objects, and
// returns the same error for another tenant's objects as for missing ones.
func TestTenantCommandsReachOnlyOwnObjects(t *testing.T) {
	covered := map[string]bool{"create_volume": true, "create_volumes": true, "open_session": true} // these name no existing object
	covered["create_task"], covered["cancel_task"] = true, true                                     // see TestTaskHasOnlyItsCreatorsRights
	for _, name := range []string{"snapshot_vm", "delete_vm_snapshot", "rollback_vm", "assemble_vm", "undelete_vm"} {
		covered[name] = true // see TestTenantsAndWholeVMs in meta/state
	}
	for _, name := range []string{"put_policy", "delete_policy", "request_run"} {
		covered[name] = true // see TestTenantSeesAndChangesOnlyItsOwnPolicies in meta/leader
	}
	covered["revoke_key"] = true                                   // see TestCredentialsCanBeNarrowedAndRevoked in cmd/cairn/e2e/security
	covered["record_request"], covered["lock_object"] = true, true // see requests_test.go in meta/state
	own, others, nobodys := asks("acme", 1), asks("other", 2), asks("nobody", 99)
	for i, cmd := range own {
		name := string(cmd.ProtoReflect().WhichOneof(cmd.ProtoReflect().Descriptor().Oneofs().ByName("op")).Name())
		covered[name] = true
		c := newTenants(t)
		state.Apply(c.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.NeedsFormat(cmd)}}})
		if err := access.Check(bob, "/cairn.v1.Meta/Do", cmd); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if err := state.Narrow(c.kv, "acme", cmd); err != nil {
			t.Errorf("%s of one's own: %v", name, err)
		} else if res := c.do(cmd); res.Status != 0 && name != "undo_shrink" && name != "force_detach" { // there is no shrink, and no attachment
			t.Errorf("%s of one's own: %s", name, res.Detail)
		}
		a, b := state.Narrow(c.kv, "acme", others[i]), state.Narrow(c.kv, "acme", nobodys[i])
		if status.Of(a) != status.NotFound || said(a, "other", "2") != said(b, "nobody", "99") {
			t.Errorf("%s: of another's thing %q, of one that is not there %q", name, a, b)
		}
	}
	ops := (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		cmd := &pb.Command{}
		cmd.ProtoReflect().Mutable(ops.Get(i))
		if name := string(ops.Get(i).Name()); access.Check(bob, "/cairn.v1.Meta/Do", cmd) == nil != covered[name] {
			t.Errorf("%s: the table and this test differ", name)
		} else if !covered[name] && status.Of(state.Narrow(state.NewMem(), "acme", cmd)) != status.Permission {
			t.Errorf("%s is held back by the table alone", name)
		}
	}
}

// said returns an error's text without the object names.
func said(err error, whom, id string) string {
	return strings.NewReplacer(whom+".", "X.", "id:"+id, "id:N").Replace(fmt.Sprint(err))
}

// An object that a tenant user creates belongs to the tenant, and has a name that no other tenant
// can use.
func TestTenantCreatesOnlyOwnObjects(t *testing.T) {
	c := newTenants(t)
	for _, x := range []struct {
		op  *pb.CreateVolume
		may bool
	}{
		{&pb.CreateVolume{Name: "acme.new"}, true},
		{&pb.CreateVolume{Name: "acme.new", Tenant: "acme"}, true},
		{&pb.CreateVolume{Name: "acme.new", Tenant: "other"}, false},
		{&pb.CreateVolume{Name: "acme.new", Qos: &pb.Qos{IopsMin: 1}}, false},
		{&pb.CreateVolume{Name: "acme.new", Thick: true}, false},
		{&pb.CreateVolume{Name: "other.v"}, false},
		{&pb.CreateVolume{Name: "acmes"}, false},
	} {
		err := state.Narrow(c.kv, "acme", &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: x.op}})
		if (err == nil) != x.may || err == nil && x.op.Tenant != "acme" {
			t.Errorf("%v: %v", x.op, err)
		}
	}
	for _, vm := range []*pb.VM{
		{Name: "acme.x", Volume: "acme.v", Kernel: "/boot/vmlinuz"},
		{Name: "acme.x", Volume: "acme.v", Host: "h"},
		{Name: "acme.x", Volume: "acme.v", Needs: &pb.VMNeeds{Labels: map[string]string{"host": "h"}}},
		{Name: "acme.x", Volume: "acme.v", Needs: &pb.VMNeeds{Priority: 1}},
		{Name: "acme.x", Volume: "acme.v", Needs: &pb.VMNeeds{Apart: "other.group"}},
		{Name: "acme.x", Volume: "acme.v", Disks: []string{"other.v"}},
	} {
		if err := state.Narrow(c.kv, "acme", &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: vm}}}); err == nil {
			t.Errorf("a tenant may have VM %v", vm)
		}
	}
}

// Another tenant's clone blocks the deletion of a volume, and the error does not name the clone.
func TestTenantErrorHidesForeignClone(t *testing.T) {
	c := newTenants(t)
	state.Apply(c.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	c.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "acme.v", Snapshot: "s", Name: "other.clone"}}})
	other := "other"
	c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "other.clone", Tenant: &other}}})
	for _, cmd := range []*pb.Command{
		{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "acme.v"}}},
		{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "acme.v", Name: "s"}}},
	} {
		if err := state.Narrow(c.kv, "acme", cmd); status.Of(err) != status.Held || strings.Contains(err.Error(), "other") {
			t.Errorf("%v: %v", cmd.Op, err)
		}
	}
}

// Replies to tenant users contain only their tenant's objects, for every query.
func TestTenantQueriesShowOnlyOwnObjects(t *testing.T) {
	c := newTenants(t)
	state.Apply(c.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	ask := func(q *pb.QueryRequest) (*pb.QueryReply, error) {
		rep := &pb.QueryReply{}
		if _, is := q.Q.(*pb.QueryRequest_Hosts); is { // the rest comes from the leader's memory
			rep.Hosts = []*pb.HostState{{Host: state.HostByName(c.kv, "h"), Stores: []*pb.StoreState{{}}}}
			return rep, state.Theirs(c.kv, "acme", q, rep, nil)
		}
		rows, err := (&term{}).answerTo("acme", c.kv, q, rep)
		if err == nil {
			_, err = appendRows(t.Context(), c.kv, rep, rows, 1<<20, false)
		}
		return rep, err
	}
	for vlan, n := range []string{"acme", "other"} {
		c.ok(&pb.Command{Op: &pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{Network: &pb.Network{Name: n + "-lan", Bridge: "br0", Vlan: uint32(vlan), Tenants: []string{n, "other"}}}}})
	}
	covered := map[string]bool{"place_vm": true, "give": true}   // place_vm is checked like vm; for give, see TestTenantCannotChooseHost
	covered["policies"] = true                                   // see TestTenantSeesAndChangesOnlyItsOwnPolicies in meta/leader
	covered["tasks"] = true                                      // see TestTaskHasOnlyItsCreatorsRights
	covered["repositories"] = true                               // see TestRepositoryRegistration in meta/state
	covered["vm_snapshots"], covered["deleted_vms"] = true, true // see TestTenantsAndWholeVMs in meta/state
	covered["shared_images"] = true                              // see TestTenantCanOnlyCloneASharedImage in meta/state
	covered["credentials"] = true                                // see TestCredentialsCanBeNarrowedAndRevoked in cmd/cairn/e2e/security
	for _, q := range []*pb.QueryRequest{
		{Q: &pb.QueryRequest_Volume{Volume: "acme.v"}, WithChunks: true},
		{Q: &pb.QueryRequest_Volumes{Volumes: true}}, {Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}},
		{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true}, {Q: &pb.QueryRequest_Hosts{Hosts: true}},
		{Q: &pb.QueryRequest_Vm{Vm: "acme.vm"}}, {Q: &pb.QueryRequest_Vms{Vms: true}}, {Q: &pb.QueryRequest_Events{Events: &pb.Events{}}},
		{Q: &pb.QueryRequest_Networks{Networks: true}},
	} {
		name := string(q.ProtoReflect().WhichOneof(q.ProtoReflect().Descriptor().Oneofs().ByName("q")).Name())
		covered[name] = true
		rep, err := ask(q)
		if text := fmt.Sprint(rep); err != nil || strings.Contains(text, "other") || strings.Contains(text, "data-addr") || name != "hosts" && name != "events" && !strings.Contains(text, "acme") {
			t.Errorf("%s: %v %s", name, err, text)
		}
	}
	for _, of := range []func(string) *pb.QueryRequest{
		func(n string) *pb.QueryRequest { return &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: n + ".v"}} },
		func(n string) *pb.QueryRequest { return &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: n + ".vm"}} },
	} {
		_, a := ask(of("other"))
		_, b := ask(of("nobody"))
		if status.Of(a) != status.NotFound || said(a, "other", "2") != said(b, "nobody", "99") {
			t.Errorf("of another's thing %q, of one that is not there %q", a, b)
		}
	}
	qs := (&pb.QueryRequest{}).ProtoReflect().Descriptor().Oneofs().ByName("q").Fields()
	for i := range qs.Len() {
		q := &pb.QueryRequest{}
		if f := qs.Get(i); f.Message() != nil {
			q.ProtoReflect().Mutable(f)
		} else {
			q.ProtoReflect().Set(f, f.Default())
		}
		if name := string(qs.Get(i).Name()); access.Check(bob, "/cairn.v1.Meta/Query", q) == nil != covered[name] {
			t.Errorf("%s: the table and this test differ", name)
		}
	}
}

// Tenant users see only machines and their own tenant's users in the key list.
func TestTenantKeyListHidesOtherUsers(t *testing.T) {
	full := &pb.Trust{Number: 3}
	for _, n := range []string{"meta/m", "host/h", "user/ann", "tenant/acme/bob", "tenant/acme2/eve", "tenant/other/al"} {
		full.Keys = append(full.Keys, &pb.Identity{Name: n})
	}
	full.Keys = append(full.Keys, &pb.Identity{Name: "tenant/acme/of-an-earlier-acme", RemovedUnixNs: 1})
	var names []string
	for _, id := range access.ListFor("acme", proto.CloneOf(full)).Keys {
		names = append(names, id.Name)
	}
	if got := strings.Join(names, " "); got != "meta/m host/h1 tenant/acme/bob" {
		t.Errorf("a tenant's people know %s", got)
	}
}
