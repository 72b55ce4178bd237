package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func registerWith(host string, features []string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: host, DataAddr: host + ":1", Features: features}}}}
}

// ownersCluster has the newest state version and an attached volume v. The first hosts are upgraded.
func ownersCluster(t *testing.T, upgraded int) *cluster {
	c := newCluster(t)
	c.raise(Format)
	for i := range upgraded {
		c.ok(registerWith(fmt.Sprint("host-", i+1), Features()))
	}
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	return c
}

func prepareFor(v *pb.Volume, owner string) *pb.Command {
	cmd := prepare(v, v.Top)
	cmd.GetPrepareSnapshot().Owner = &owner
	return cmd
}

// snapFor takes a snapshot of v for an owner.
func (c *cluster) snapFor(name, owner string, holds ...string) {
	c.t.Helper()
	v := c.volume("v")
	c.ok(prepareFor(v, owner))
	cmd := nameCuts(name, &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes})
	cmd.GetNameSnapshots().Owner, cmd.GetNameSnapshots().Holds = owner, holds
	c.ok(cmd)
}

func changeHolds(name, hold, release string) *pb.Command {
	return &pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: "v", Name: name, Hold: hold, Release: release}}}
}

func TestOwnerOfOlderSnapshots(t *testing.T) {
	for name, want := range map[string]string{"backup-20260102-030405-678": OwnerBackup, "backup-before-upgrade": "", "monday": "",
		"csi-base-0123456789012345678901234567890123456789": OwnerClone, "csi-0123456789012345678901234567890123456789": ""} {
		if got := OwnerOf(&pb.Layer{Name: name}); got != want {
			t.Errorf("%s: owner %q, want %q", name, got, want)
		}
	}
}

func TestHeldSnapshotCannotBeDeleted(t *testing.T) {
	c := ownersCluster(t, 3)
	c.snapFor("s", "policy:p", "task:7")
	c.ok(changeHolds("s", "audit", ""))
	c.ok(changeHolds("s", "audit", ""))
	c.rejected(changeHolds("s", "Not A Name", ""), status.Invalid)
	c.rejected(changeHolds("s", "nobody:1", ""), status.Invalid)
	c.rejected(changeHolds("other", "audit", ""), status.NotFound)
	c.rejected(deleteSnap("v", "s"), status.Held, "task:7, audit", "cairn task cancel 7")
	c.ok(detachOf(c.volume("v")))
	c.rejected(remove("v"), status.Held, "cairn snapshot release v@s --name audit")
	c.ok(changeHolds("s", "", "task:7"))
	c.rejected(deleteSnap("v", "s"), status.Held, "held by audit")
	for i := range MaxHolds - 1 {
		c.ok(changeHolds("s", fmt.Sprint("h", i), ""))
	}
	c.rejected(changeHolds("s", "one-more", ""), status.TooBig)
	for _, h := range snapshot(c.volume("v"), "s").Holds {
		c.ok(changeHolds("s", "", h))
	}
	c.ok(deleteSnap("v", "s"))
}

// Before version 7 the state must be what an older node makes of the same commands.
func TestOwnersAreIgnoredBeforeVersion7(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	c.snapFor("csi-base-0123456789012345678901234567890123456789", OwnerClone, "h")
	l := c.volume("v").Layers[0]
	if l.Owner != "" || l.Holds != nil {
		t.Errorf("%v", l)
	}
	c.rejected(changeHolds(l.Name, "h", ""), status.Unsupported)
	c.ok(cloneOf("v", l.Name, "c"))
	c.ok(remove("c"))
	for i := 2; i < wire.FewLayers; i++ {
		c.snapFor(fmt.Sprint("s", i), "")
	}
	c.rejected(prepareFor(c.volume("v"), OwnerBackup), status.TooBig, "59 snapshots")
	c.ok(detachOf(c.volume("v")))
	c.rejected(rollback("v", l.Name), status.TooBig)
}

func TestSnapshotForClonesGoesWithItsLastClone(t *testing.T) {
	c := ownersCluster(t, 3)
	c.snapFor("base", OwnerClone)
	c.snapFor("mine", "")
	for _, name := range []string{"a", "b"} {
		c.ok(cloneOf("v", "base", name))
	}
	c.ok(cloneOf("v", "mine", "c"))
	c.ok(remove("a"))
	c.ok(remove("c"))
	if v := c.volume("v"); snapshot(v, "base") == nil || snapshot(v, "mine") == nil {
		t.Fatalf("%v", v.Layers)
	}
	b := c.ok(attach("b", "host-1", false)).Volume
	c.ok(&pb.Command{Op: &pb.Command_FlattenVolume{FlattenVolume: &pb.FlattenVolume{VolumeId: b.Id, Epoch: b.Epoch}}})
	if v := c.volume("v"); snapshot(v, "base") != nil {
		t.Fatalf("%v", v.Layers)
	}
}

func TestEndOfOwner(t *testing.T) {
	c := ownersCluster(t, 3)
	c.snapFor("plain", "task:1", "task:1")
	c.snapFor("cloned", "task:1")
	c.snapFor("held", "task:1", "audit")
	c.snapFor("others", OwnerBackup, "task:1", "task:2")
	c.ok(cloneOf("v", "cloned", "c"))
	(&apply{kv: c.kv}).endOwner(c.volume("v").Id, "task:1", false)
	var got []string
	for _, l := range c.volume("v").Layers {
		if l.Name != "" {
			got = append(got, fmt.Sprint(l.Name, "/", l.Owner, l.Holds))
		}
	}
	if want := []string{"cloned/clone[]", "held/[audit]", "others/backup[task:2]"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// The snapshot was released and deleted after the metadata backup. Nobody could release it again.
func TestSurveyDropsHoldsOfDeletedSnapshots(t *testing.T) {
	c := ownersCluster(t, 3)
	c.snapFor("s", "", "audit")
	v, found := c.volume("v"), &pb.FoundVolume{Layers: c.volume("v").Layers}
	found.Layers[0].State, found.Layers[0].Name = pb.LayerState_LAYER_STATE_DELETED, ""
	(&apply{kv: c.kv}).takeLayers(v, found)
	if err := checkNoUsersHolds(v); err != nil {
		t.Error(err)
	}
}

// seedSnapshots gives v snapshots without a command for each.
func (c *cluster) seedSnapshots(n int, owner string) {
	v := c.volume("v")
	materialize(v)
	for range n {
		top := layer(v, v.Top)
		top.State, top.Name, top.Owner, top.SizeBytes = pb.LayerState_LAYER_STATE_SNAPSHOT, fmt.Sprint("s", top.Id), owner, v.SizeBytes
		v.LastLayer, v.Top = top.Id+1, top.Id+1
		v.Layers = append(v.Layers, &pb.Layer{Id: v.Top, HasParent: true, Parent: top.Id, State: pb.LayerState_LAYER_STATE_OPEN})
	}
	put(c.kv, key(tVolume, v.Id), v)
}

func TestOwnersHaveSeparateLimits(t *testing.T) {
	c := ownersCluster(t, 3)
	c.seedSnapshots(MaxPolicySnapshots, "policy:p")
	c.seedSnapshots(MaxCloneSnapshots-1, OwnerClone)
	c.snapFor("last-clone", OwnerClone)
	c.rejected(prepareFor(c.volume("v"), OwnerClone), status.TooBig, "256 clones")
	c.seedSnapshots(MaxSnapshots-1, "")
	c.snapFor("last", "")
	c.rejected(prepareFor(c.volume("v"), ""), status.TooBig, "512 snapshots")

	v := c.volume("v") // an older client names no owner until the end
	c.ok(prepare(v, v.Top))
	cut := &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes}
	c.rejected(nameCuts("more", cut), status.TooBig, "512 snapshots")
	c.ok(nameCuts("backup-20260102-030405-678", cut))

	limit := wire.MaxLayers - spareLayers[""]
	c.seedSnapshots(limit-1-len(c.volume("v").Layers), OwnerBackup)
	c.snapFor("last-backup", OwnerBackup)
	c.rejected(prepareFor(c.volume("v"), OwnerBackup), status.TooBig)
	c.ok(detachOf(c.volume("v")))
	if v := c.ok(rollback("v", "last")).Volume; len(v.Layers) != limit {
		t.Errorf("%d layers", len(v.Layers))
	}
}

func TestOldHostKeepsTheOldLimit(t *testing.T) {
	c := ownersCluster(t, 2)
	c.seedSnapshots(wire.FewLayers-ReservedLayers(wire.FewLayers)-1, "")
	c.rejected(prepareFor(c.volume("v"), ""), status.TooBig, "55 snapshots", "upgrade all hosts")
	for i := range ReservedLayers(wire.FewLayers) {
		c.snapFor(fmt.Sprint("b", i), OwnerBackup)
	}
	c.rejected(prepareFor(c.volume("v"), OwnerBackup), status.TooBig)
	c.ok(registerWith("host-2", nil)) // downgraded
	c.ok(registerWith("host-2", Features()))
	c.ok(registerWith("host-3", Features()))
	c.snapFor("more", "")
	for _, host := range []string{"host-3", "host-4"} {
		c.rejected(registerWith(host, nil), status.Unsupported, host, "volume v has more")
	}
}

func TestOversizeVolume(t *testing.T) {
	huge := func(thick bool) *pb.Command {
		return &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 6 << 40, Replicas: 1, Oversize: true, Thick: thick}}}
	}
	c := newCluster(t)
	c.raise(6)
	c.rejected(huge(false), status.NoSpace, "can never be filled")
	c.raise(7)
	c.rejected(huge(true), status.NoSpace)
	c.ok(huge(false))
	c.ok(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: "v", Replicas: 3}}})
}
