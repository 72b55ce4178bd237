package state

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// lead lets a second pass under the process run of a metadata node.
func (c *cluster) lead(run uint64) {
	cmd := at(house(&pb.Housekeeping{Audit: true}), Clock(c.kv)+1e9)
	cmd.LeaderRun = run
	c.raw(cmd)
}

func withEras(t *testing.T) *cluster {
	c := newCluster(t)
	c.raise(Format)
	c.lead(1)
	return c
}

// snapshotOfDisks returns the cluster that a snapshot of the system disks holds.
func (c *cluster) snapshotOfDisks() *cluster { return &cluster{t: c.t, kv: c.kv.Clone(), seq: c.seq} }

func storeKnows(k *pb.StoreKnowledge) *pb.Command {
	cmd := storeIn(0, 1, "host-1")
	cmd.GetRegisterStore().Knows = k
	return cmd
}

func storeSaw(moments ...*pb.Moment) *pb.Command {
	return storeKnows(&pb.StoreKnowledge{Moments: moments})
}

func adoption(r *pb.Volume, change func(*pb.Volume)) *pb.Command {
	if r = proto.CloneOf(r); change != nil {
		change(r)
	}
	return &pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Adopt: r}}}
}

func (c *cluster) wantClosed(name string, want bool) {
	c.t.Helper()
	if closed := c.volume(name).RestoredUnixNs > 0; closed != want {
		c.t.Fatalf("volume %s is closed: %v, want %v", name, closed, want)
	}
}

func TestNoStoreOfOneHistoryProvesARevert(t *testing.T) {
	c := withEras(t)
	v, removed := c.filled("v", 1), c.filled("removed", 2)
	seen := []*pb.Moment{{}, Now(c.kv)} // the first stands for a record of release 1.2.0
	last := ChunkAt(c.kv, removed.Id, 1).Id
	c.ok(detach(removed))
	c.ok(removeVolume("removed", 0))
	for run := range uint64(keptEras + 5) { // the store stays away for more elections than the state remembers
		if c.lead(2 + run%3); run%500 == 0 {
			seen = append(seen, Now(c.kv))
		}
	}
	c.ok(storeKnows(&pb.StoreKnowledge{Moments: append(seen, Now(c.kv)), LastVolume: removed.Id, LastChunk: last}))
	c.wantClosed(v.Name, false)
	if n := len(ErasOf(c.kv).Eras); n != keptEras {
		t.Errorf("the state keeps %d eras", n)
	}
}

func TestStoreProvesARevert(t *testing.T) {
	for name, later := range map[string]func(c *cluster) *pb.StoreKnowledge{
		"the same era": func(c *cluster) *pb.StoreKnowledge {
			c.lead(1)
			return &pb.StoreKnowledge{Moments: []*pb.Moment{Now(c.kv)}}
		},
		"a later era": func(c *cluster) *pb.StoreKnowledge {
			c.lead(2)
			return &pb.StoreKnowledge{Moments: []*pb.Moment{Now(c.kv)}}
		},
		"only a volume": func(c *cluster) *pb.StoreKnowledge { return &pb.StoreKnowledge{LastVolume: c.filled("new", 0).Id} },
		"only a chunk": func(c *cluster) *pb.StoreKnowledge {
			return &pb.StoreKnowledge{LastChunk: c.ok(allocate(c.volume("v"), 1, 1)).Chunks[0].Id}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := withEras(t)
			v := c.filled("v", 1)
			old := c.snapshotOfDisks()
			knows := later(c)
			newer := c.filled("newer", 1)
			for range 10 { // it overtakes the lost history
				old.lead(7)
			}
			if name == "only a chunk" {
				old.filled("overtakes", 3)
				old.lead(6)
			}
			refused := storeKnows(knows)
			refused.GetRegisterStore().Store.Host = "nobody"
			old.rejected(refused, status.NotFound)
			old.wantClosed("v", false)

			old.ok(storeKnows(knows))
			old.rejected(attach("v", "host-2", true), status.Held, "volume trust v")
			old.rejected(allocate(v, v.Epoch, 1), status.Fenced)
			if old.eventsSaying("gone back in time") != 1 || !TasksPaused(old.kv) || !old.volume("v").Moved {
				t.Error("there is no event, tasks go on, or the next writer would not wait for the old lease")
			}
			if next := old.filled("next", 1); next.Id <= newer.Id || ChunkAt(old.kv, next.Id, 0).Id <= ChunkAt(c.kv, newer.Id, 0).Id || Gone(old.kv, []uint64{newer.Id}) != nil {
				t.Errorf("an ID is reused, or the stores are told to delete volume %d", newer.Id)
			}
			old.ok(old.trust("v", &pb.FoundVolume{InSync: [][]byte{storeID(0)}}))
			old.lead(8)
			old.ok(storeKnows(knows)) // as a store that returns late
			old.wantClosed("v", false)
			old.audit()
		})
	}
}

// The snapshot has no eras, and the upgrade is finished once more.
func TestRevertToBeforeTheUpgradeWasFinished(t *testing.T) {
	c := newCluster(t)
	c.raise(RevertFormat - 1)
	c.filled("v", 1)
	old := c.snapshotOfDisks()
	c.raise(Format)
	c.lead(1)
	later := c.filled("later", 1)
	old.raise(Format)
	old.tick(day)
	old.lead(2)
	old.ok(create("removed"))
	old.ok(removeVolume("removed", 0))
	old.ok(storeSaw(Now(c.kv)))
	if old.wantClosed("v", true); Gone(old.kv, []uint64{later.Id}) != nil {
		t.Error("the stores are told to delete a volume of the lost history")
	}
}

// The backup is made before a volume is trusted. One that was deleted meanwhile may have been undeleted since.
func TestRestoreOfAClosedVolume(t *testing.T) {
	c := withEras(t)
	v, deleted := c.filled("v", 1), c.filled("deleted", 1)
	c = c.restored(7)
	c.ok(removeVolume("deleted", 60))
	c = c.restoredAt(9, VolumeByID(c.kv, deleted.Id).DeletedUnixNs+1)
	if closed := c.volume("v"); uint32(BackupEpoch(closed)) != v.Epoch || BackupRevision(closed) > v.Revision+2 || closed.RestoredUnixNs != 1 {
		t.Errorf("%v was closed as %v", v, closed)
	}
	if c.tick(3 * day); VolumeByID(c.kv, deleted.Id) == nil {
		t.Error("the deleted volume was purged unasked")
	}
}

// A second store can prove more of the same revert. A survey must still find the epoch from before it.
func TestVolumeIsClosedOnlyOnce(t *testing.T) {
	c := withEras(t)
	v := c.filled("v", 1)
	for range 2 {
		c.ok(storeKnows(&pb.StoreKnowledge{LastVolume: u64(c.kv.Get(key(tMeta, "volume"))) + 1}))
	}
	if closed := c.volume("v"); c.eventsSaying("gone back in time") != 2 || uint32(BackupEpoch(closed)) != v.Epoch || BackupRevision(closed) > v.Revision+2 {
		t.Errorf("%v was closed as %v", v, closed)
	}
}

// What the stores know is expected after a restore, but the restored cluster can be reverted in its turn.
func TestRevertAfterARestore(t *testing.T) {
	c := withEras(t)
	c.filled("v", 0)
	backup := c.snapshotOfDisks()
	c.lead(1)
	lost := Now(c.kv)
	backup.lead(2) // the restored nodes are other processes
	c = backup.restored(7)
	c.ok(c.trust("v", &pb.FoundVolume{}))
	c.ok(storeSaw(lost))
	c.wantClosed("v", false)
	old := c.snapshotOfDisks()
	c.lead(2)
	old.lead(3)
	old.ok(storeSaw(Now(c.kv)))
	old.wantClosed("v", true)
}

// The reverted metadata runs for a while before any store registers.
func TestRevertedMetadataDestroysNothingBeforeItNotices(t *testing.T) {
	c := withEras(t)
	undeleted := c.filled("undeleted", 1)
	c.ok(detach(undeleted))
	c.ok(removeVolume("undeleted", 60))
	old := c.snapshotOfDisks()
	c.lead(1)
	c.ok(undelete("undeleted", ""))
	first, second, third := c.filled("first", 1), c.filled("second", 1), c.filled("third", 1)

	old.lead(2)
	old.tick(3 * day)
	empty, written, removed := old.ok(create("empty")).Volume, old.filled("written", 1), old.ok(create("removed")).Volume
	old.ok(removeVolume("removed", 0))
	if empty.Id != first.Id || written.Id != second.Id || len(Gone(old.kv, []uint64{undeleted.Id, removed.Id})) != 2 {
		t.Fatal("no ID was reused, or nothing was purged")
	}
	old.ok(storeSaw(Now(c.kv)))
	if gone := Gone(old.kv, []uint64{undeleted.Id, third.Id}); gone != nil {
		t.Errorf("the stores are told to delete volumes %v", gone)
	}
	old.rejected(adoption(second, nil), status.Held, "two volumes")
	for _, r := range []*pb.Volume{undeleted, first, third} {
		if v := old.ok(adoption(r, nil)).Volume; v.Name != r.Name || v.Id != r.Id {
			t.Errorf("volume %s is back as %v", r.Name, v)
		}
	}
	if id := old.volume("empty").Id; id <= third.Id {
		t.Errorf("the new volume keeps ID %d", id)
	}
	old.audit()
}

func TestRecordsGiveNamesAndTenants(t *testing.T) {
	c := withEras(t)
	for _, name := range []string{"db", "disk", "dropped", "kept", "mine"} {
		c.ok(detach(c.filled(name, 1)))
	}
	c.ok(stoppedVM("web", "disk"))
	kept := c.volume("kept")
	c.ok(removeVolume("kept", 60))
	backup := c.snapshotOfDisks()
	db, disk, dropped, mine, later := c.volume("db"), c.volume("disk"), c.volume("dropped"), c.volume("mine"), c.filled("later", 1)
	c = backup.restoredAt(7, Clock(c.kv)+1)
	named := func(name string) func(*pb.Volume) { return func(v *pb.Volume) { v.Name = name } }

	c.rejected(adoption(later, named("Not a name")), status.Invalid)
	c.rejected(adoption(later, func(v *pb.Volume) { v.ChunkBytes = 4096 }), status.Invalid)
	c.rejected(adoption(later, func(v *pb.Volume) { v.Origin = &pb.Origin{VolumeId: v.Id + 1} }), status.Held, "missing")
	c.ok(adoption(later, named("db")))
	c.ok(adoption(db, func(v *pb.Volume) { v.Name, v.Tenant = "db.old", "acme" }))
	c.rejected(adoption(disk, func(v *pb.Volume) { v.Tenant = "acme" }), status.Held, "VM web")
	c.ok(adoption(disk, func(v *pb.Volume) { v.DeletedUnixNs = 5 }))
	other := c.ok(adoption(later, func(v *pb.Volume) { v.Id, v.Name, v.Tenant = 1<<60, "disk", "globex" })).Volume
	c.ok(adoption(dropped, func(v *pb.Volume) { v.DeletedUnixNs = 5 }))
	c.ok(adoption(kept, nil))
	c.ok(&pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "mine", Name: "chosen"}}})
	c.ok(adoption(mine, nil))
	c.tick(30 * day)
	for name, id := range map[string]uint64{"db": later.Id, "db.old": db.Id, "disk": disk.Id, other.Name: other.Id, "kept": kept.Id, "chosen": mine.Id, "dropped": 0} {
		if v := c.volume(name); v.GetId() != id {
			t.Errorf("%s is volume %d, want %d", name, v.GetId(), id)
		}
	}
	if c.volume("db.old").Tenant != "acme" || VolumeByID(c.kv, dropped.Id) == nil || c.ok(create("next")).Volume.Id <= other.Id {
		t.Error("a volume has its old tenant, one was purged unasked, or an ID can be reused")
	}
	c.ok(c.trust(idName(dropped.Id), &pb.FoundVolume{})) // as the parent of a clone

	c.ok(c.trust("db", &pb.FoundVolume{}))
	c.rejected(adoption(later, nil), status.Conflict, "is open")
	c.ok(removeVolume("db", 0))
	if Gone(c.kv, []uint64{later.Id}) == nil {
		t.Error("the data of a volume that was recreated and purged stays on the stores")
	}
	c.rejected(adoption(later, nil), status.NotFound, "purged")
	c.audit()
}

func TestRecordGivesSizeAndShrink(t *testing.T) {
	c := withEras(t)
	undone, shrunk := c.filled("undone", 2), c.filled("shrunk", 2)
	c.ok(shrink(undone, undone.ChunkBytes, true, 60))
	c = c.restored(7)
	stores := [][]byte{storeID(0), storeID(1), storeID(2)}
	c.rejected(c.trust("undone", &pb.FoundVolume{Record: &pb.Volume{SizeBytes: 1}}), status.Invalid, "record")
	c.ok(c.trust("undone", &pb.FoundVolume{More: true, InSync: stores, Chunks: []*pb.Chunk{{Index: 5, Id: 99, Stores: stores}}}))
	c.wantClosed("undone", true)
	c.ok(c.trust("undone", &pb.FoundVolume{InSync: stores, Record: undone}))
	c.ok(c.trust("shrunk", &pb.FoundVolume{InSync: stores, Record: &pb.Volume{SizeBytes: shrunk.ChunkBytes, ShrunkFrom: shrunk.SizeBytes, Replicas: 3}}))
	if c.tick(day / 2); c.volume("shrunk").ChunkCount != 2 || c.volume("shrunk").SizeBytes != shrunk.ChunkBytes {
		t.Errorf("the shrink is missing, or cannot be undone for a day: %v", c.volume("shrunk"))
	}
	c.tick(3 * day)
	if v := c.volume("undone"); v.ChunkCount != 3 || v.SizeBytes != undone.SizeBytes || c.volume("shrunk").ChunkCount != 1 {
		t.Errorf("the wrong shrink has become final: %v", v)
	}
	c.audit()
}

func TestStoredErasStayReadable(t *testing.T) {
	kv := NewMem()
	kv.Set([]byte("mtime"), put64(70))
	kv.Set([]byte("mera"), append(put64(6), put64(1)...))
	kv.Set([]byte("meras"), []byte("\n\r\t\x05\x00\x00\x00\x00\x00\x00\x00\x10\x28\x18\x03"+"\n\t\t\x06\x00\x00\x00\x00\x00\x00\x00"+"\x19\x05\x00\x00\x00\x00\x00\x00\x00"))
	want := &pb.Eras{Eras: []*pb.Era{{Id: 5, EndClockNs: 40, LastVolume: 3}, {Id: 6, EndClockNs: 70}}, Settled: 5}
	if got := ErasOf(kv); !proto.Equal(got, want) || !proto.Equal(Now(kv), &pb.Moment{Era: 6, ClockNs: 70}) {
		t.Errorf("the eras are %v, at %v", got, Now(kv))
	}
}

func TestRecordBringsTagsAndEndsSharing(t *testing.T) {
	v := &pb.Volume{Tags: map[string]string{"env": "test", UnfinishedTag: "7"}, SharedWith: []string{"acme", "globex"}}
	(&apply{}).takeRecord(v, &pb.Volume{})
	if v.Tags["env"] != "test" || len(v.SharedWith) != 2 {
		t.Errorf("after a record of release 1.2.0: %v", v)
	}
	(&apply{}).takeRecord(v, &pb.Volume{CreatedUnixNs: 1, Tags: map[string]string{"env": "prod"}, SharedWith: []string{"acme", "initech"}})
	if v.Tags["env"] != "prod" || v.Tags[UnfinishedTag] != "7" || len(v.SharedWith) != 1 || v.SharedWith[0] != "acme" {
		t.Error(v)
	}
}
