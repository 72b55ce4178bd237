package state

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const oneDay = int64(newClusterRetention) * 1e9

func byOperator(cmd *pb.Command) *pb.Command {
	cmd.NotAdmin = true
	return cmd
}

// retainingCluster is a new cluster with a detached volume v, which has data and a snapshot s.
func retainingCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.raise(Format)
	c.filled("v", 2)
	c.snap("v", "s")
	c.ok(detachOf(c.volume("v")))
	return c
}

func (c *cluster) keptUntil(id uint64, want int64) {
	c.t.Helper()
	if got := VolumeByID(c.kv, id).GetPurgeUnixNs(); got != want {
		c.t.Fatalf("volume %d is kept until %d, not %d", id, got, want)
	}
}

func TestMinimumRetentionBindsAllButAdministrators(t *testing.T) {
	c := retainingCluster(t)
	if v := c.ok(byOperator(removeVolume("v", 0))).Volume; !v.Prolonged || c.volume("v") != nil {
		t.Fatalf("the deleted volume is %v", v)
	}
	c.keptUntil(1, oneDay)
	c.tick(oneDay - 1)
	c.ok(byOperator(undelete("v", "")))
	c.ok(byOperator(commandOf(&pb.UpdateVolume{Volume: "v", SetTags: map[string]string{PartOfTag: "x"}})))
	c.ok(byOperator(commandOf(&pb.DeleteVolume{Volume: "v", Discard: true})))
	c.keptUntil(1, 2*oneDay-1)
	c.ok(undelete("v", ""))
	c.ok(removeVolume("v", 0))
	c.keptUntil(1, 0)
	c.rejected(commandOf(&pb.SetRetention{MinimumSeconds: -1}), status.Invalid)
	c.ok(commandOf(&pb.SetRetention{}))
	c.ok(detachOf(c.filled("w", 1)))
	c.ok(byOperator(removeVolume("w", 0)))
	c.keptUntil(2, 0)
}

func TestUpgradedClusterHasNoMinimumRetention(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	c.rejected(commandOf(&pb.SetRetention{MinimumSeconds: 60}), status.Unsupported)
	c.raise(Format)
	c.ok(detachOf(c.filled("v", 1)))
	c.ok(byOperator(removeVolume("v", 0)))
	c.keptUntil(1, 0)
}

// The CSI driver deletes a clone, its snapshot and its parent one after the other.
func TestKeptCloneDoesNotHoldUpItsParent(t *testing.T) {
	c := retainingCluster(t)
	c.ok(cloneOf("v", "s", "w"))
	c.ok(byOperator(removeVolume("w", 0)))
	c.ok(byOperator(deleteSnap("v", "s")))
	if v := c.volume("v"); snapshot(v, "s") != nil || CountSnapshots(v).Clones != 1 || layer(v, 0).Name != "clone-base-0" { // which Cinder's driver ignores
		t.Fatalf("the parent has %v", v.Layers)
	}
	c.rejected(deleteSnap("v", "clone-base-0"), status.Held, "cairn volume purge id:2")
	c.ok(removeVolume("v", 0)) // not even an administrator destroys the clone unawares
	c.rejected(commandOf(&pb.PurgeVolume{Volume: "v"}), status.Held, "cairn volume purge id:2")
	c.rejected(undelete("w", ""), status.Held, "cairn volume undelete id:1")
	c.ok(undelete("v", ""))
	c.ok(undelete("w", ""))
	c.rejected(byOperator(removeVolume("v", 0)), status.Held, "has clones")
	c.ok(byOperator(removeVolume("w", 0)))
	c.ok(byOperator(removeVolume("v", 0)))
	c.tick(oneDay + 1)
	c.keptUntil(1, 0)
	c.keptUntil(2, 0)
	c.audit()
}

// The CSI driver names the snapshot for a clone after the clone, and uses one that exists already.
func TestKeptCloneFreesTheNameOfItsOwnSnapshot(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.filled("v", 1)
	base := "csi-base-" + strings.Repeat("a", 40)
	c.snap("v", base)
	c.ok(cloneOf("v", base, "w"))
	c.ok(byOperator(removeVolume("w", 0)))
	if v := c.volume("v"); snapshot(v, base) != nil || !cloneName().MatchString(layer(v, 0).Name) {
		t.Fatalf("the parent has %v", v.Layers)
	}
	c.tick(oneDay)
	if n := CountSnapshots(c.volume("v")); n.Clones != 0 {
		t.Errorf("after the purge, the parent has %+v", n)
	}
	c.audit()
}

// A volume of a wrong size, or the empty one that earlier Cinder drivers replace with an import, frees its quota at once.
func TestMinimumRetentionKeepsOnlyVolumesWithData(t *testing.T) {
	header := uint32(ids.HeaderChunk)
	for name, x := range map[string]struct {
		chunks   []uint32
		restored int64
		kept     bool
	}{
		"empty":           {},
		"header":          {chunks: []uint32{header}},
		"data":            {chunks: []uint32{0}, kept: true},
		"header and data": {chunks: []uint32{0, header}, kept: true},
		"restored":        {restored: 1, kept: true},
	} {
		c := newCluster(t)
		c.raise(Format)
		v := c.ok(create("v")).Volume
		v.WrappedBy, v.ChunkCount, v.RestoredUnixNs = defaultKey, uint64(len(x.chunks)), x.restored
		put(c.kv, key(tVolume, v.Id), v)
		for _, index := range x.chunks {
			put(c.kv, key(tChunk, v.Id, index), &pb.Chunk{Index: index, Id: 1})
		}
		if res := c.ok(byOperator(removeVolume("v", 0))); (VolumeByID(c.kv, v.Id) != nil) != x.kept {
			t.Errorf("%s: the deletion gives %v", name, res)
		}
	}
}

func TestParentIsPurgedAfterItsPostponedClone(t *testing.T) {
	c := retainingCluster(t)
	c.ok(cloneOf("v", "s", "w"))
	w := c.ok(byOperator(removeVolume("w", 0))).Volume
	c.ok(byOperator(removeVolume("v", 0)))
	c.kv.Delete(key(tDue, uint64(w.PurgeUnixNs), w.Id)) // as postpone does after a restore
	w.PurgeUnixNs = 2 * oneDay
	c.kv.Set(key(tDue, uint64(w.PurgeUnixNs), w.Id), []byte{})
	put(c.kv, key(tVolume, w.Id), w)
	c.tick(oneDay + 1)
	c.keptUntil(1, 2*oneDay+1+purgeRetryNs)
}

func TestQuotaPressureDoesNotEndMinimumRetention(t *testing.T) {
	c := retainingCluster(t)
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 1 << 30}))
	c.ok(commandOf(&pb.UpdateVolume{Volume: "v", Tenant: new("acme"), SetTags: map[string]string{AuxiliaryTag: "none"}}))
	c.ok(byOperator(removeVolume("v", 0)))
	c.rejected(byOperator(encrypted("w", "acme", "")), status.NoSpace, "deleted but not yet purged")
	c.rejected(encrypted("w", "acme", ""), status.NoSpace, "deleted but not yet purged")
}

func TestMinimumRetentionKeepsVMs(t *testing.T) {
	c := newVMCluster(t)
	res := c.ok(byOperator(dropVM(webVM, 0)))
	if res.DeletedVm.GetPurgeUnixNs() != oneDay || len(res.Volumes) != 3 || res.Volumes[0].PurgeUnixNs != oneDay {
		t.Fatalf("deleted %v with %v", res.DeletedVm, res.Volumes)
	}
	c.ok(undeleteVM(&pb.UndeleteVM{Vm: webVM}))
	c.tick(discardWithinNs)
	if c.ok(byOperator(commandOf(&pb.DeleteVM{Name: webVM, Discard: true}))).DeletedVm == nil {
		t.Error("a VM that is no longer new was discarded")
	}
}

func TestMinimumRetentionKeepsDiscardedTail(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	v := c.filled("v", 4)
	c.ok(byOperator(shrink(v, 512<<20, false, 0))) // only zeros are cut off
	c.ok(at(resize("v", 1<<30), 1))
	if got := c.ok(byOperator(shrink(v, 128<<20, true, 0))).Volume; got.UndoUnixNs != oneDay+1 {
		t.Fatalf("the shrink can be undone until %d", got.UndoUnixNs)
	}
	c.ok(byOperator(shrink(v, 127<<20, false, 0)))
	c.rejected(byOperator(undoShrink("v", true)), status.Permission, "minimum undelete period")
	c.rejected(byOperator(resize("v", 1<<30)), status.Conflict)
	c.ok(byOperator(undoShrink("v", false)))
	cmd := byOperator(shrink(v, 64<<20, true, 60))
	cmd.GetShrinkVolume().ByAdmin = true
	c.ok(cmd)
	c.ok(byOperator(undoShrink("v", true)))
}

// imported creates a volume and writes to it as a command does, and returns its id.
func (c *cluster) imported(create *pb.Command) uint64 {
	c.t.Helper()
	borrow := attach(c.ok(create).Volume.Name, "host-1", false)
	borrow.GetAttach().Borrow, borrow.GetAttach().Task = true, create.Task
	v := c.ok(borrow).Volume
	c.ok(allocate(v, v.Epoch, 0))
	c.ok(detachOf(v))
	return v.Id
}

func TestTemporaryVolumesAreNotRetained(t *testing.T) {
	c := newTaskCluster(t)
	part := func(name string) uint64 {
		return c.imported(commandOf(&pb.CreateVolume{Name: name, SizeBytes: 1 << 20, Replicas: 3, Tags: map[string]string{PartOfTag: "disk"}}))
	}
	failed, done := part("failed.part"), part("disk.part")
	c.ok(byOperator(removeVolume("failed.part", 0)))
	c.keptUntil(failed, 0)
	c.ok(commandOf(&pb.RenameVolume{Volume: "disk.part", Name: "disk"}))
	if !c.ok(byOperator(removeVolume("disk", 0))).Volume.Prolonged {
		t.Errorf("the finished import %d is not kept", done)
	}
	fresh := c.imported(create("fresh"))
	c.ok(byOperator(commandOf(&pb.DeleteVolume{Volume: "fresh", Discard: true})))
	c.keptUntil(fresh, 0)
	attempt := c.runTask(&pb.TaskScope{Creates: true})
	scratch := c.imported(byOperator(sentBy(attempt, create("scratch"))))
	c.ok(byOperator(sentBy(attempt, removeVolume("scratch", 0))))
	c.keptUntil(scratch, 0)
}

func TestRollbackDoesNotMakeAShrinkFinal(t *testing.T) {
	c := newCluster(t)
	c.raise(rollbackUndoFormat - 1)
	v := c.filled("v", 4)
	c.ok(byOperator(shrink(v, 64<<20, true, 0)))
	c.snap("v", "small")
	c.ok(detachOf(v))
	c.ok(byOperator(undoShrink("v", false)))
	c.rejected(byOperator(rollback("v", "small")), status.Permission, "minimum undelete period")
	c.ok(rollback("v", "small"))
}

func TestMinimumRetentionInStateVersion7(t *testing.T) {
	kv := NewMem()
	kv.Set([]byte("mretention"), fromHex(t, "0000000000015180"))
	if got := MinimumRetention(kv); got != 86400 {
		t.Errorf("the stored day is read as %d seconds", got)
	}
}
