package server

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func attachOn(volume, host string) *pb.Command {
	return &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: volume, Host: host, Session: "gw-" + host, Takeover: true}}}
}

func bindTo(vm *pb.VM, host, desired string) *pb.Command {
	return &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: host, Desired: desired}}}
}

// A stolen host has a valid key and can read every volume's epoch. It still cannot act as another
// host, or get a volume that was not assigned to it.
func TestHostCannotClaimUnassignedVolumes(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "host/host-2", "host/host-3", "user/ann")
	tr := steadyTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx := tr.ctx()
	honest, thief, ann := tr.as(keys["host/host-1"]), tr.as(keys["host/host-2"]), tr.as(keys["user/ann"])
	for i, h := range []string{"host/host-1", "host/host-2", "host/host-3"} {
		hostUp(t, ctx, tr.as(keys[h]), i+1)
	}
	refused := func(what string, c *client.Client, cmd *pb.Command, kind status.Kind) {
		t.Helper()
		if _, err := c.Do(ctx, cmd); !errors.Is(err, kind) {
			t.Errorf("%s: %v", what, err)
		}
	}
	give := func(volume, host string) {
		t.Helper()
		if _, err := ann.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: volume, Host: host}}}); err != nil {
			t.Fatal(err)
		}
	}
	must(t, ctx, ann, create("v"))
	refused("a free volume", thief, attachOn("v", "host-2"), status.Permission)
	refused("as another host", thief, attachOn("v", "host-3"), status.Permission)
	give("v", "host-1")
	refused("what was given to another", thief, attachOn("v", "host-2"), status.Permission)
	at := must(t, ctx, honest, attachOn("v", "host-1"))
	if err := keys["host/host-3"].Good(at.Grant, "host-1"); err != nil || at.Grant.Epoch != at.Volume.Epoch || at.Grant.VolumeId != at.Volume.Id {
		t.Fatalf("the grant of an attach: %v, %v", at.Grant, err)
	}
	id, epoch := at.Volume.Id, at.Volume.Epoch
	refused("with takeover", thief, attachOn("v", "host-2"), status.Permission)
	refused("another's detach", thief, &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: id, Epoch: epoch}}}, status.Fenced)
	handOver := &pb.Command{Op: &pb.Command_HandOver{HandOver: &pb.HandOver{VolumeId: id, Epoch: epoch, Host: "host-2", Session: "gw-host-2"}}}
	refused("a hand-over to itself", thief, handOver, status.Fenced)
	asks := func(host string) error { // as a holder does before a handover
		_, err := honest.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: "v", Host: host}}})
		return err
	}
	if err := asks("host-2"); !errors.Is(err, status.Permission) {
		t.Errorf("a holder hears that its volume is wanted elsewhere: %v", err)
	}
	refused("another's members", thief, &pb.Command{Op: &pb.Command_ChangeMembers{ChangeMembers: &pb.ChangeMembers{Changes: []*pb.MemberChange{{VolumeId: id, Epoch: epoch, Exclude: [][]byte{storeID(1)}}}}}}, status.Fenced)
	refused("another's store", thief, &pb.Command{Op: &pb.Command_DroppedCopies{DroppedCopies: &pb.DroppedCopies{Store: storeID(1)}}}, status.Permission)
	must(t, ctx, honest, attachOn("v", "host-1")) // as its restarted process would
	give("v", "host-2")
	if err := asks("host-2"); err != nil {
		t.Errorf("a holder does not hear where its volume is wanted: %v", err)
	}
	epoch = must(t, ctx, honest, attachOn("v", "host-1")).Volume.Epoch
	handOver.GetHandOver().Epoch = epoch
	must(t, ctx, honest, handOver)
	must(t, ctx, thief, attachOn("v", "host-2"))

	must(t, ctx, ann, create("disk"))
	vm := must(t, ctx, ann, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "m", Cpus: 1, MemoryBytes: 1 << 20, Volume: "disk", Desired: "stopped"}}}}).Vm
	refused("a VM that is nobody's yet", thief, bindTo(vm, "host-2", "running"), status.Permission)
	vm = must(t, ctx, ann, bindTo(vm, "host-1", "running")).Vm
	refused("another's VM", thief, bindTo(vm, "host-2", "running"), status.Permission)
	refused("its disk", thief, attachOn("disk", "host-2"), status.Permission)
	must(t, ctx, honest, attachOn("disk", "host-1"))
	q := &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "m", Revision: vm.Revision, Desired: "running", Queue: &pb.VMQueue{Step: state.StepQueued}}}}
	must(t, ctx, honest, q) // a host may give up its own VM
}

// Read grants for a clone's ancestors or a snapshot go only to the host that holds the clone or was
// assigned the snapshot. A host can renew the grants that it has, for when the signer's key
// changes.
func TestReadGrantsFollowAssignment(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "host/host-2", "user/ann")
	tr := steadyTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx := tr.ctx()
	h1, h2, ann := tr.as(keys["host/host-1"]), tr.as(keys["host/host-2"]), tr.as(keys["user/ann"])
	hostUp(t, ctx, h1, 1)
	hostUp(t, ctx, h2, 2)
	give := func(volume, host string) {
		t.Helper()
		if _, err := ann.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: volume, Host: host}}}); err != nil {
			t.Fatal(err)
		}
	}
	grants := func(c *client.Client, volume string, old ...*pb.Grant) []*pb.Grant {
		t.Helper()
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: volume}, WithOrigins: true, Grants: old})
		if err != nil {
			t.Fatal(err)
		}
		return rep.Grants
	}
	must(t, ctx, ann, create("v"))
	give("v", "host-1")
	v := must(t, ctx, h1, attachOn("v", "host-1")).Volume
	must(t, ctx, h1, &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch}}})
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "monday", Cuts: []*pb.Cut{{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes}}}}})
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "monday", Name: "clone"}}})
	if gs := grants(h1, "v"); len(gs) != 1 || gs[0].Epoch != 0 || gs[0].Layer != v.Top {
		t.Fatalf("its holder may read of v: %v", gs)
	}
	if gs := append(grants(h2, "v"), grants(h2, "clone")...); len(gs) != 0 {
		t.Fatalf("a host to which nothing was given may read %v", gs)
	}
	give("clone", "host-2")
	must(t, ctx, h2, attachOn("clone", "host-2"))
	gs := grants(h2, "clone")
	if len(gs) != 1 || gs[0].VolumeId != v.Id || keys["host/host-1"].Good(gs[0], "host-2") != nil {
		t.Fatalf("a clone's holder may read %v", gs)
	}
	if len(grants(h2, "v")) != 0 {
		t.Fatal("a clone's holder may read all of its origin")
	}
	if again := grants(h2, "v", gs...); len(again) != 1 {
		t.Fatalf("what a host had is not granted anew: %v", again)
	}
}

// Tenant users are told the alias of the host that serves their volume, and cannot choose a host.
func TestTenantCannotChooseHost(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "host/host-2", "user/ann", "tenant/acme/bob")
	tr := steadyTrio(t, func(i int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	ctx := tr.ctx()
	h1, ann, bob := tr.as(keys["host/host-1"]), tr.as(keys["user/ann"]), tr.as(keys["tenant/acme/bob"])
	hostUp(t, ctx, h1, 1)
	hostUp(t, ctx, tr.as(keys["host/host-2"]), 2)
	must(t, ctx, ann, create("zeta"))
	must(t, ctx, bob, create("acme.v"))
	give := func(volume, host string) (string, error) {
		rep, err := bob.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: volume, Host: host}}})
		return rep.GetPlaceHost(), err
	}
	if _, err := give("zeta", ""); !errors.Is(err, status.NotFound) {
		t.Errorf("another's volume: %v", err)
	}
	for _, host := range []string{"host-1", "host-2", "h1", "h2"} {
		if _, err := give("acme.v", host); !errors.Is(err, status.Permission) {
			t.Errorf("a tenant chooses %s: %v", host, err)
		}
	}
	beatHost(t, ctx, h1, 1) // only a host that is up gets the volume
	placed, err := bob.PlaceVolume(ctx, "acme.v")
	if err != nil || placed != "h1" && placed != "h2" {
		t.Fatalf("a tenant's volume is served on %q: %v", placed, err)
	}
	real := map[string]string{"h1": "host-1", "h2": "host-2"}[placed]
	if _, err := give("acme.v", placed); err != nil { // as every call to a host does
		t.Errorf("where it belongs: %v", err)
	}
	must(t, ctx, tr.as(keys["host/"+real]), attachOn("acme.v", real))
	if v, err := bob.Volume(ctx, "acme.v"); err != nil || v.HolderHost != placed {
		t.Errorf("its tenant sees it on %q: %v", v.GetHolderHost(), err)
	}
}
