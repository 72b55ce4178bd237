package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (c *cluster) trust(name string, f *pb.FoundVolume) *pb.Command {
	f.Revision = c.volume(name).Revision
	return &pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: name, Found: f}}}
}

// Data that was about to be deleted at the time of the backup may have been restored since, and the
// stores may have layers that the backup does not list.
func TestNothingOfAClosedVolumeIsCollected(t *testing.T) {
	c := fourHosts(t)
	c.raise(Format)
	c.ok(c.moves(plan(1, 3)))
	c.ok(c.moves(done(3)))
	c.snap("v", "s")
	cut := c.filled("cut", 2)
	c.ok(at(shrink(cut, cut.ChunkBytes, true, 60), 10))
	removed := c.filled("removed", 1)
	c.ok(detach(removed))
	c.ok(removeVolume("removed", 60))
	made := Clock(c.kv) + Offset(c.kv) + 1
	c = c.restoredAt(7, made)
	c.tick(3 * day)
	id := c.volume("v").Id
	if o, l := OrphansOf(c.kv, storeID(0)), LayersOf(c.kv, []uint64{id}); len(o)+len(l) > 0 {
		t.Errorf("stores are told to drop %v and to keep only %v", o, l)
	}
	if gone := Gone(c.kv, []uint64{removed.Id}); len(gone) > 0 || c.volume("cut").ChunkCount != 2 {
		t.Errorf("deadlines of the backup have passed: volumes %v are gone, and %v", gone, c.volume("cut"))
	}
	c.ok(undelete("removed", ""))

	back := &pb.Chunk{Id: c.chunk().Id, Stores: [][]byte{storeID(0), storeID(1), storeID(2)}}
	c.ok(c.trust("v", &pb.FoundVolume{Chunks: []*pb.Chunk{back}, InSync: back.Stores[:2]}))
	if o := OrphansOf(c.kv, storeID(0)); len(o) > 0 {
		t.Errorf("a chunk that has moved back is to be dropped: %v", o)
	}
	if v := c.volume("v"); member(v, storeID(3)) != nil || !member(v, storeID(0)).GetInSync() || member(v, storeID(2)).InSync {
		t.Errorf("members after the move back: %v", v.Members)
	}
	c.ok(c.trust("cut", &pb.FoundVolume{}))
	if c.tick(5 * day); c.volume("cut").ChunkCount != 1 {
		t.Error("the shrink of a trusted volume does not become final")
	}
	c.audit()
}

func TestSurveyReplacesLayersOfClosedVolume(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.filled("v", 1)
	c.snap("v", "s")
	c = c.restored(7)
	for _, cmd := range []*pb.Command{rollback("v", "s"), deleteSnap("v", "s"), cloneOf("v", "s", "c"), shrink(c.volume("v"), 1<<20, false, 0)} {
		c.rejected(cmd, status.Held, "cairn volume trust v")
	}
	kept := &pb.Layer{Id: 1, State: pb.LayerState_LAYER_STATE_SNAPSHOT, Name: "recovered-1"}
	const far = 1 << 30 // allocated after another restore
	top := &pb.Layer{Id: far, HasParent: true, Parent: 1, State: pb.LayerState_LAYER_STATE_OPEN}
	c.rejected(c.trust("v", &pb.FoundVolume{LastLayer: far, Layers: []*pb.Layer{top}}), status.Invalid, "without its parent")
	c.rejected(c.trust("v", &pb.FoundVolume{Chunks: []*pb.Chunk{{Id: 5, Stores: [][]byte{storeID(9)}}}}), status.Invalid, "unknown store")
	late := c.trust("v", &pb.FoundVolume{})
	late.GetTrustVolume().Found.Revision--
	c.rejected(late, status.Conflict)
	if NeedsFormat(late) != FoundFormat {
		t.Error("nodes that would ignore a survey are sent one")
	}
	chunk := &pb.Chunk{Index: 1, Id: 1 << 50, Stores: c.chunk().Stores}
	c.ok(c.trust("v", &pb.FoundVolume{LastLayer: far, Layers: []*pb.Layer{kept, top}, Chunks: []*pb.Chunk{chunk}, InSync: chunk.Stores}))
	v := c.ok(attach("v", "host-1", false)).Volume
	if v.Top != far || snapshot(v, "s") != nil || snapshot(v, kept.Name) == nil || v.ChunkCount != 2 {
		t.Errorf("after the trust: %v", v)
	}
	c.snap("v", "next")
	if id := c.ok(allocate(c.volume("v"), v.Epoch, 2)).Chunks[0].Id; id <= chunk.Id || c.volume("v").Top <= far {
		t.Errorf("chunk %d or layer %d may have been given out before", id, c.volume("v").Top)
	}
	c.audit()
}

// A store goes out of sync in exactly the volumes whose marks its log does not reach.
func TestReplicaMarksDetectRolledBackStore(t *testing.T) {
	for format, out := range map[uint32]bool{6: false, 7: true} {
		c := newCluster(t)
		c.raise(format)
		register := func(opening uint64, runs *pb.StoreRuns) {
			cmd := storeIn(opening, 1, StoreByID(c.kv, storeID(0)).Host)
			cmd.GetRegisterStore().Runs = runs
			c.ok(cmd)
		}
		register(2, &pb.StoreRuns{Next: 100})
		for name, lsn := range map[string]uint64{"reached": 50, "missed": 51} {
			cmd := detach(c.filled(name, 1))
			cmd.GetDetach().Marks = []*pb.ReplicaMark{{Store: storeID(0), Run: 100, Lsn: lsn}, {Store: storeID(0), Run: 99, Lsn: 999}}
			c.ok(cmd)
		}
		register(3, &pb.StoreRuns{Last: 100, End: 50, Next: 200})
		if reached, missed := member(c.volume("reached"), storeID(0)), member(c.volume("missed"), storeID(0)); !reached.InSync || missed.InSync == out {
			t.Errorf("state version %d: members %v and %v", format, reached, missed)
		}
	}
}

// A leader of release 978e5665 logs a survey without knowing the field. Newer nodes must compute
// the same state as it does.
func TestSurveyIsIgnoredBeforeItsStateVersion(t *testing.T) {
	c := newCluster(t)
	c.raise(FoundFormat - 1)
	size := c.filled("v", 1).SizeBytes
	c = c.restored(7)
	revision := c.volume("v").Revision
	if v := c.ok(c.trust("v", &pb.FoundVolume{SizeBytes: 2 * size})).Volume; v.SizeBytes != size || v.Revision != revision || v.RestoredUnixNs != 0 {
		t.Errorf("after the trust: %v", v)
	}
}
