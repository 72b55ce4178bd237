package state

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (c *cluster) changeMember(ch *pb.MemberChange) status.Kind {
	c.t.Helper()
	v := c.volume("v")
	ch.VolumeId, ch.Epoch, ch.Revision = v.Id, v.Epoch, v.Revision
	return status.Kind(c.ok(&pb.Command{Op: &pb.Command_ChangeMembers{ChangeMembers: &pb.ChangeMembers{Changes: []*pb.MemberChange{ch}}}}).Members[0].Status)
}

func (c *cluster) preserved() (out []bool) {
	for _, m := range Leaving(c.kv, c.volume("v")).Members {
		out = append(out, m.Preserved)
	}
	return out
}

// resumed returns a volume v that has gone on after a power cut without some of its three stores.
func resumed(t *testing.T, version uint32, without ...byte) *cluster {
	c := fourHosts(t)
	c.raise(version)
	ch := &pb.MemberChange{LosesUnflushed: true, ResumedFrom: 5}
	for _, i := range without {
		ch.Exclude = append(ch.Exclude, storeID(i))
	}
	c.changeMember(ch)
	return c
}

func discardDiverged(volume uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_DiscardDiverged{DiscardDiverged: &pb.DiscardDiverged{VolumeId: volume}}}
}

func TestDivergedReplicaAwaitsADecision(t *testing.T) {
	c := resumed(t, 9, 2)
	id := c.volume("v").Id
	c.refused(status.NotFound, "no volume", discardDiverged(id+1))
	c.refused(status.Conflict, "nothing to discard", discardDiverged(id))
	if slices.Contains(c.preserved(), true) {
		t.Error("a replica is awaited although two disks have agreed")
	}
	if c.changeMember(&pb.MemberChange{Diverged: storeID(0), DivergedAt: 7}) != status.Conflict {
		t.Error("an in-sync replica has diverged")
	}
	diverged := &pb.MemberChange{Diverged: storeID(2), DivergedAt: 7}
	c.changeMember(diverged)
	c.ok(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: storeID(2), Retired: true}}})
	if m := c.volume("v").Members[2]; !Diverged(m) || m.Late.ResumedFrom != 5 || !c.preserved()[2] {
		t.Errorf("diverged and drained: %v", m)
	}
	c.ok(discardDiverged(id))
	if c.changeMember(diverged) != status.Conflict || c.preserved()[2] {
		t.Error("the decision is undone")
	}
	c.changeMember(&pb.MemberChange{Add: storeID(2), AddIncarnation: 1})
	if m := c.volume("v").Members[2]; !m.InSync || m.Late != nil {
		t.Errorf("after its resync: %v", m)
	}
}

func TestDivergedReplicaThatIsTheLastIsNotDiscarded(t *testing.T) {
	c := resumed(t, 9, 1, 2)
	c.changeMember(&pb.MemberChange{Diverged: storeID(2), DivergedAt: 7})
	c.ok(detach(c.volume("v")))
	c.ok(renewStore(0, 2))
	c.refused(status.Conflict, "cairn volume recover v", discardDiverged(c.volume("v").Id))

	cmd := recoverCommand(c.ok(attachToRecover("v")).Volume, 1, 2)
	cmd.GetRecoverVolume().ResumedFrom, cmd.GetRecoverVolume().Reverts = 7, true
	c.ok(cmd)
	if m := c.volume("v").Members; !m[0].Late.GetDiscarded() || !m[2].InSync || m[2].Late != nil {
		t.Errorf("after the revert: %v", m)
	}
}

// A replica that a single disk has gone on without stays beside its successor, until its store is drained.
func TestAwaitedReplicaOutlastsItsRebuild(t *testing.T) {
	for version, stays := range map[uint32]bool{8: false, 9: true} {
		c := resumed(t, version, 1, 2)
		move := func(mv *pb.ChunkMove) bool {
			c.ok(c.moves(mv))
			return storeAt(ChunkAt(c.kv, c.volume("v").Id, 0).Stores, storeID(2)) >= 0
		}
		move(&pb.ChunkMove{From: storeID(2), To: storeID(3)})
		if move(&pb.ChunkMove{To: storeID(3), ToIncarnation: 1, Step: pb.ChunkMove_DONE}) != stays {
			t.Errorf("version %d: it stays: %v", version, !stays)
		}
		drop := &pb.ChunkMove{From: storeID(2), Step: pb.ChunkMove_DONE}
		if move(drop) != stays {
			t.Errorf("version %d: it is dropped as a surplus replica", version)
		}
		c.ok(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: storeID(2), Retired: true}}})
		if move(drop) {
			t.Errorf("version %d: it outlasts a drain", version)
		}
	}
}

// The replica has diverged, and has been rebuilt beside itself, after the backup.
func TestDivergedReplicaOutlastsARestore(t *testing.T) {
	c := fourHosts(t)
	c.raise(Format)
	c = c.restored(7)
	stores, record := [][]byte{storeID(0), storeID(1), storeID(3), storeID(2)}, c.volume("v")
	record.Members = []*pb.Member{{Store: storeID(2), Late: &pb.LateReplica{Diverged: 7}}}
	c.ok(c.trust("v", &pb.FoundVolume{Record: record, InSync: stores[:3], Chunks: []*pb.Chunk{{Id: c.chunk().Id, Stores: stores}}}))
	if !Diverged(c.volume("v").Members[2]) || !c.preserved()[2] {
		t.Errorf("members: %v", c.volume("v").Members)
	}
}
