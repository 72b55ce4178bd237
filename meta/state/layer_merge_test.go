package state

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// mergingCluster has volume v attached, with one chunk on all hosts. The first few hosts have
// FeatureMergeDown.
func mergingCluster(t *testing.T, format uint32, upgraded int) *cluster {
	c := newCluster(t)
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Format: format}}})
	for i := range upgraded {
		name := fmt.Sprint("host-", i+1)
		c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name, DataAddr: name + ":1", Features: []string{FeatureMergeDown}}}}})
	}
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	c.ok(allocate(c.volume("v"), 1, 0))
	return c
}

func pruneOf(v *pb.Volume, layer uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Layer: layer}}}
}

func keepOf(v *pb.Volume, layer, child uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_KeepLayer{KeepLayer: &pb.KeepLayer{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Layer: layer, Child: child}}}
}

func (c *cluster) awaitingMerge(want string) {
	c.t.Helper()
	var got []uint32
	for _, l := range c.volume("v").Layers {
		if AwaitsMerge(l) {
			got = append(got, l.Id)
		}
	}
	if fmt.Sprint(got) != want {
		c.t.Fatalf("layers %v await a merge, want %s", got, want)
	}
}

func TestKeptLayerAwaitsItsNextChild(t *testing.T) {
	c := mergingCluster(t, Format, 3)
	for _, name := range []string{"a", "b", "c"} {
		c.snap("v", name)
	}
	v := c.volume("v")
	c.rejected(keepOf(v, 1, 2), status.Conflict, "still in use")
	c.ok(deleteSnap("v", "b"))
	c.rejected(keepOf(v, 1, 3), status.Conflict, "not the child")
	c.ok(keepOf(v, 1, 2))
	c.awaitingMerge("[]")
	if l := LayerList(c.volume("v")).Layers[1]; l.Into != 2 {
		t.Fatalf("stores would serve the kept layer by itself: %v", l)
	}
	c.ok(deleteSnap("v", "a"))
	c.ok(keepOf(v, 0, 1))
	c.awaitingMerge("[1]") // it is empty now
	c.ok(pruneOf(v, 1))
	c.awaitingMerge("[0]")
}

func TestOlderWriterReopensKeptLayers(t *testing.T) {
	c := mergingCluster(t, Format, 3)
	c.snap("v", "a")
	c.snap("v", "b")
	c.ok(deleteSnap("v", "a"))
	c.ok(keepOf(c.volume("v"), 0, 1))
	c.ok(attach("v", "host-2", true))
	c.awaitingMerge("[]")
	c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-3", DataAddr: "host-3:1"}}}})
	c.ok(attach("v", "host-3", true))
	c.awaitingMerge("[0]")
}

func TestLayersStayOnlyInAnUpgradedCluster(t *testing.T) {
	for _, x := range []struct {
		format   uint32
		upgraded int
		want     bool
	}{{7, 3, true}, {7, 2, false}, {6, 3, false}} {
		c := mergingCluster(t, x.format, x.upgraded)
		c.snap("v", "a")
		if got := c.ok(deleteSnap("v", "a")).Volume.Layers[0].MayStay; got != x.want {
			t.Errorf("%+v: the layer may stay: %v", x, got)
		}
	}
	if NeedsFormat(keepOf(&pb.Volume{}, 0, 1)) != 7 {
		t.Error("an older node would be sent KeepLayer")
	}
}

func TestOnlyNewerLayersArePrunedWithoutAMember(t *testing.T) {
	for _, format := range []uint32{6, 7} {
		c := mergingCluster(t, format, 3)
		c.ok(change(c.volume("v"), 2, 0))
		for _, name := range []string{"a", "b"} {
			c.snap("v", name)
			c.ok(deleteSnap("v", name))
		}
		c.ok(change(c.volume("v"), 2, 0)) // a repeated exclusion changes nothing
		v := c.volume("v")
		c.rejected(pruneOf(v, 0), status.Conflict, "host-2")
		if got := MergesWaitFor(v); got != "store 00000000 on host host-2" {
			t.Errorf("merges wait for %q", got)
		}
		if format < 7 {
			c.rejected(pruneOf(v, 1), status.Conflict, "host-2")
			continue
		}
		c.ok(pruneOf(v, 1))
		c.snap("v", "c")
		c.ok(deleteSnap("v", "c"))
		c.ok(change(v, 0, 2))
		c.ok(change(c.volume("v"), 2, 0))
		c.rejected(pruneOf(c.volume("v"), 2), status.Conflict, "host-2") // it had that layer in between
	}
}

func TestKeptLayersGiveWayToSnapshots(t *testing.T) {
	c := mergingCluster(t, Format, 3)
	n := uint32(crowdedAbove(wire.FewLayers)) - 1
	for i := range n {
		c.snap("v", fmt.Sprint("s", i))
	}
	for _, id := range []uint32{0, 2, 4} {
		c.ok(deleteSnap("v", fmt.Sprint("s", id)))
		c.ok(keepOf(c.volume("v"), id, id+1))
	}
	c.awaitingMerge("[]")
	c.snap("v", "one-more")
	c.awaitingMerge("[2]")
	c.ok(keepOf(c.volume("v"), 2, 3)) // a late request
	c.awaitingMerge("[2]")
}

func TestDeferredMergeLastsWhileTheChildIsWritten(t *testing.T) {
	c := mergingCluster(t, Format, 3)
	record := func(layer uint32, r pb.KeepLayer_Record) {
		cmd := keepOf(c.volume("v"), layer, layer+1)
		cmd.GetKeepLayer().Record = r
		c.ok(cmd)
	}
	c.snap("v", "a")
	c.ok(deleteSnap("v", "a"))
	record(0, pb.KeepLayer_DEFER)
	c.awaitingMerge("[]")
	c.snap("v", "b")
	record(0, pb.KeepLayer_DEFER) // arrives late
	c.awaitingMerge("[0]")
	c.ok(deleteSnap("v", "b"))
	record(1, pb.KeepLayer_RELEASE)
	record(1, pb.KeepLayer_DEFER)
	c.awaitingMerge("[0 1]")
}

func TestMergeIsNotDeferredOnAThickVolume(t *testing.T) {
	for _, x := range []struct {
		tenant        string
		thick, defers bool
	}{{"limited", false, true}, {"free", true, false}, {"free", false, true}} {
		c := mergingCluster(t, Format, 3)
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "limited", PhysicalQuotaBytes: 1 << 30}}})
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "free"}}})
		cmd := create("w")
		cmd.GetCreateVolume().Tenant, cmd.GetCreateVolume().Thick = x.tenant, x.thick
		c.ok(cmd)
		c.ok(attach("w", "host-1", false))
		c.snap("w", "a")
		cmd = keepOf(c.ok(deleteSnap("w", "a")).Volume, 0, 1)
		cmd.GetKeepLayer().Record = pb.KeepLayer_DEFER
		if l := c.ok(cmd).Volume.Layers[0]; l.Kept != x.defers || l.MayStay != x.defers {
			t.Errorf("%+v: the layer is %v", x, l)
		}
	}
}

// Layer 1 may have begun to move down when its writer died.
func TestAbandonedLayerMayStillMoveDown(t *testing.T) {
	c := mergingCluster(t, Format, 3)
	c.snap("v", "a")
	v := c.ok(deleteSnap("v", "a")).Volume
	c.ok(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch, Current: v.Top}}})
	c.ok(attach("v", "host-2", true))
	if l := c.volume("v").Layers[1]; !l.MayStay {
		t.Errorf("the layer must move up: %v", l)
	}
}
