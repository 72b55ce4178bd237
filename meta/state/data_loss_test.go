package state

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// withClones returns the detached volumes v, its clone k, k's clone kk, and other. Each has a
// snapshot s.
func withClones(t *testing.T, version uint32) *cluster {
	c := newCluster(t)
	c.raise(version)
	c.passSecond()
	c.filled("v", 1)
	c.filled("other", 1)
	c.snap("v", "s")
	c.snap("other", "s")
	for _, x := range [][2]string{{"v", "k"}, {"k", "kk"}} {
		c.ok(cloneOf(x[0], "s", x[1]))
		c.ok(attach(x[1], "host-1", false))
		c.snap(x[1], "s")
	}
	for _, v := range Volumes(c.kv) {
		c.ok(detach(v))
	}
	return c
}

func (c *cluster) passSecond() {
	c.raw(&pb.Command{ClockNs: Clock(c.kv) + 1e9, Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{}}})
}

// expectMarked compares the volumes and snapshots that a reply marks.
func (c *cluster) expectMarked(want ...string) {
	c.t.Helper()
	var got []string
	for _, v := range Volumes(c.kv) {
		if v = WithOriginKeys(c.kv, v); v.DataLoss != nil {
			got = append(got, v.Name)
		}
		for _, l := range v.Layers {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && LossAffects(v, l) {
				got = append(got, v.Name+"@"+l.Name)
			}
		}
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("marked: %v, want %v", got, want)
	}
}

func TestRecoveryMarksSnapshotsAndClones(t *testing.T) {
	for _, version := range []uint32{7, 8} {
		c := withClones(t, version)
		c.expectMarked()
		c.ok(recoverCommand(c.ok(attachToRecover("v")).Volume, 1, 0, 1, 2))
		c.passSecond()
		c.ok(attach("v", "host-1", false))
		c.snap("v", "later")
		c.ok(cloneOf("v", "s", "late"))
		c.ok(cloneOf("v", "later", "sound"))
		marked := []string{"v", "v@s", "k", "k@s", "kk", "kk@s", "late"}
		c.expectMarked(marked...)
		if stored := c.volume("k").DataLoss != nil; stored != (version == 8) {
			t.Fatalf("at version %d, the loss is stored: %v", version, stored)
		}
		c.raise(8)
		c.ok(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: "v"}}})
		c.expectMarked(marked...)
	}
}

func TestForcedTrustMarksSnapshotsAndClones(t *testing.T) {
	c := withClones(t, 8).restored(5)
	c.passSecond()
	c.ok(c.trust("other", &pb.FoundVolume{}))
	c.expectMarked()
	if n := Restores(c.volume("other")); n != 1 {
		t.Errorf("%d restores", n)
	}
	forced := c.trust("v", &pb.FoundVolume{})
	forced.GetTrustVolume().AcceptLoss = true
	c.ok(forced)
	layers := c.volume("k").Layers
	layers[1].State, layers[1].Name = pb.LayerState_LAYER_STATE_SNAPSHOT, "found"
	layers = append(layers, &pb.Layer{Id: 2, HasParent: true, Parent: 1, State: pb.LayerState_LAYER_STATE_OPEN})
	c.ok(c.trust("k", &pb.FoundVolume{Layers: layers, LastLayer: 2}))
	c.expectMarked("v", "v@s", "k", "k@s", "k@found", "kk", "kk@s")
}

func TestMoveWithLossMarksSnapshotsAndClones(t *testing.T) {
	c := withClones(t, 8)
	c.ok(attach("v", "host-1", false))
	c.ok(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: "v", Replicas: 1}}})
	drop := func(store byte, loses bool) {
		c.ok(c.moves(&pb.ChunkMove{From: storeID(store), Step: pb.ChunkMove_DONE, Loses: loses}))
	}
	drop(2, false)
	drop(2, true) // it changes nothing
	c.expectMarked()
	drop(1, true)
	c.expectMarked("v", "v@s", "k", "k@s", "kk", "kk@s")
}

// In the fixture, v of withClones was recovered, got the snapshot "later", and was trusted. The
// loss of one store was accepted.
func TestLossesOfStateVersion8(t *testing.T) {
	c := clusterFrom(t, "testdata/data-loss-state8.txt")
	c.expectMarked("v", "v@s", "k", "k@s", "kk", "kk@s")
	if ms := Leaving(c.kv, c.volume("other")).Members; !ms[0].LossAccepted || ms[1].LossAccepted {
		t.Errorf("only the loss of the first store was accepted, and the members are %v", ms)
	}
}

// The record is that of a volume that was recovered at 1 s, and whose parent was recovered at 2 s, in epoch 3.
func TestRecoveriesOfStateVersion8(t *testing.T) {
	const stored = "\x08\x80\xa8\xd6\xb9\x07\x10\x01\x20\x80\x94\xeb\xdc\x03\x28\x03"
	got, want := &pb.DataLoss{}, &pb.DataLoss{UnixNs: 2e9, BelowLayer: 1, RecoveredUnixNs: 1e9, ParentRecoveredEpoch: 3}
	if err := proto.Unmarshal([]byte(stored), got); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
