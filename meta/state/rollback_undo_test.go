package state

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// beforeRollback returns a cluster whose detached volume v has data and the snapshot s.
func beforeRollback(t *testing.T, format uint32) *cluster {
	c := newCluster(t)
	c.raise(format)
	for i := range 3 {
		c.ok(registerWith(fmt.Sprint("host-", i+1), Features()))
	}
	c.filled("v", 1)
	c.snap("v", "s")
	c.ok(detachOf(c.volume("v")))
	return c
}

func (c *cluster) wantKept(layers ...uint32) {
	c.t.Helper()
	var got []uint32
	for _, l := range rollbackLayers(c.volume("v")) {
		got = append(got, l.Id)
	}
	if !slices.Equal(got, layers) {
		c.t.Errorf("rollbacks keep the layers %v, want %v", got, layers)
	}
}

func TestRollbackCanBeUndoneAtTheQuota(t *testing.T) {
	c := beforeRollback(t, Format)
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme", SnapshotQuota: new(uint64(1))}))
	c.ok(commandOf(&pb.UpdateVolume{Volume: "v", Tenant: new("acme")}))
	was := c.ok(commandOf(&pb.ResizeVolume{Volume: "v", SizeBytes: 2 * c.volume("v").SizeBytes})).Volume
	undo := UndoOfRollback(c.ok(rollback("v", "s")).Volume, "s")
	c.rejected(changeHolds(undo, "keep", ""), status.NoSpace, "quota")
	if v := c.ok(rollback("v", undo)).Volume; layer(v, v.Top).Parent != was.Top || v.SizeBytes != was.SizeBytes {
		t.Errorf("the undo has left %v", v)
	}
	c.ok(cloneOf("v", undo, "clone"))
	c.wantKept(1, 2)
	c.tick(2 * int64(RollbackKeep))
	if c.wantKept(1); tenantNamed(c.kv, "acme").Snapshots != 1 || NextDue(c.kv) != 0 {
		t.Errorf("while a clone reads the expired undo, the tenant is %v, and a deadline is at %d", tenantNamed(c.kv, "acme"), NextDue(c.kv))
	}
	c.ok(at(removeVolume("clone", 0), 2*int64(RollbackKeep)))
	c.tick(3 * int64(RollbackKeep))
	c.wantKept()
}

func TestExpiredUndoStaysForATasksHold(t *testing.T) {
	c := beforeRollback(t, Format)
	undo := UndoOfRollback(c.ok(rollback("v", "s")).Volume, "s")
	c.ok(changeHolds(undo, "task:1", ""))
	c.tick(2 * int64(RollbackKeep))
	c.wantKept(1)
	c.ok(changeHolds(undo, "", "task:1"))
	if c.tick(3 * int64(RollbackKeep)); snapshot(c.volume("v"), undo) != nil {
		t.Errorf("the undo has outlasted its hold: %v", c.volume("v"))
	}
}

func TestRollbackKeepsForTheUndeletePeriod(t *testing.T) {
	const day = int64(24 * time.Hour)
	c := beforeRollback(t, Format)
	c.ok(rollback("v", "s"))
	c.ok(changeHolds(UndoOfRollback(c.ok(rollback("v", "s")).Volume, "s"), "keep", ""))
	c.ok(commandOf(&pb.SetRetention{MinimumSeconds: 3 * 86400}))
	c.tick(2 * day)
	c.wantKept(1)
	c.ok(changeHolds("before-rollback-2", "", "keep"))
	c.ok(at(removeVolume("v", 7*86400), 2*day))
	c.tick(4 * day)
	c.ok(at(undelete("v", ""), 4*day))
	c.tick(4 * day)
	if c.wantKept(); layer(c.volume("v"), 1) != nil || snapshot(c.volume("v"), "before-rollback-2") == nil || NextDue(c.kv) != 0 {
		t.Errorf("left %v, and a deadline at %d", c.volume("v"), NextDue(c.kv))
	}
}

func TestRollbackDisplacesNoUndo(t *testing.T) {
	c := beforeRollback(t, Format)
	c.ok(attach("v", "host-1", false))
	c.seedSnapshots(MaxSnapshots-2, "")
	c.ok(detachOf(c.volume("v")))
	for i := range int64(ReservedUndos + 1) {
		c.ok(at(rollback("v", "s"), i*int64(time.Second)))
	}
	kept := rollbackLayers(c.volume("v"))
	c.rejected(rollback("v", "s"), status.TooBig, "17 earlier rollbacks", "--no-undo")
	c.ok(commandOf(&pb.RollbackVolume{Volume: "v", Snapshot: "s", NoUndo: true}))
	if now := rollbackLayers(c.volume("v")); len(now) != len(kept) || now[0].Id != kept[0].Id {
		t.Errorf("a rollback without an undo leaves %v", now)
	}
	c.ok(changeHolds(kept[0].Name, "keep", "")) // it counts already
	c.ok(changeHolds(kept[0].Name, "", "keep"))
	c.ok(commandOf(&pb.DeleteSnapshot{Volume: "v", Name: kept[0].Name}))
	c.ok(cloneOf("v", kept[1].Name, "clone"))
	c.ok(at(rollback("v", "s"), int64(20*time.Second)))
	for second := range int64(30) {
		c.tick(int64(RollbackKeep) + second*int64(time.Second))
	}
	c.wantKept(kept[1].Id)
	c.audit()
}

func TestUndoFollowsTheClockAndTheMinimum(t *testing.T) {
	const now, offset = 100 * hour, 48 * hour
	c := beforeRollback(t, Format)
	c.tick(now)
	c.ok(at(commandOf(&pb.SetRetention{MinimumSeconds: 30 * 86400}), now))
	c.ok(at(rollback("v", "s"), now))
	c.ok(at(commandOf(&pb.SetRetention{}), now))
	if due := NextDue(c.kv); due != now+int64(RollbackKeep) {
		t.Errorf("without a minimum, it is due at %d h", due/hour)
	}
	c.raw(times(house(&pb.Housekeeping{OffsetNs: new(int64(offset))}), now+offset, now))
	if due := NextDue(c.kv); due != now+offset+int64(RollbackKeep) {
		t.Errorf("after the clock was set forward, it is due at %d h", due/hour)
	}
}

// readCounter counts the reads of single keys.
type readCounter struct {
	KV
	reads int
}

func (r *readCounter) Get(k []byte) []byte { r.reads++; return r.KV.Get(k) }

func TestStoringAVolumeWithAnUndoReadsNoClones(t *testing.T) {
	c := beforeRollback(t, Format)
	c.ok(rollback("v", "s"))
	for i := range 50 {
		c.ok(cloneOf("v", "s", fmt.Sprint("clone-", i)))
	}
	v, kv := c.volume("v"), &readCounter{KV: c.kv}
	if put(kv, key(tVolume, v.Id), v); kv.reads >= 50 {
		t.Errorf("%d reads", kv.reads)
	}
}

func TestAnotherTenantDoesNotGetWhatARollbackKeeps(t *testing.T) {
	c := beforeRollback(t, Format)
	c.ok(rollback("v", "s"))
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme"}))
	move := func() *pb.Command { return commandOf(&pb.UpdateVolume{Volume: "v", Tenant: new("acme")}) }
	c.rejected(move(), status.Held, "v@before-rollback-1")
	c.wantKept(1)
	c.ok(commandOf(&pb.DeleteSnapshot{Volume: "v", Name: "before-rollback-1"}))
	c.ok(move())
}

func TestRollbackDestroysNoTail(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.tick(1e9)
	v := c.filled("v", 4)
	c.ok(shrink(v, v.ChunkBytes, true, 3600))
	c.snap("v", "small")
	c.ok(undoShrink("v", false))
	c.ok(detachOf(v))
	c.rejected(rollback("v", "small"), status.Held, "beyond any undo", "first shrink the volume to 64 MiB")
	c.ok(shrink(c.ok(attach("v", "host-1", false)).Volume, v.ChunkBytes, true, 3600))
	c.ok(undoShrink("v", true))
	c.tick(2e9)
	c.ok(detachOf(c.volume("v")))
	c.ok(rollback("v", "small"))
	c.wantKept(1)
}

func TestRollbackKeepsNothingBeforeVersion9(t *testing.T) {
	c := beforeRollback(t, rollbackUndoFormat-1)
	c.ok(rollback("v", "s"))
	c.wantKept()
}

func TestLastLayersAreForRollbacksAndExports(t *testing.T) {
	c := beforeRollback(t, Format)
	c.ok(attach("v", "host-1", false))
	c.seedSnapshots(wire.MaxLayers-spareLayers[""]-len(c.volume("v").Layers), OwnerBackup)
	c.rejected(prepareFor(c.volume("v"), OwnerBackup), status.TooBig)
	c.ok(detachOf(c.volume("v")))
	for range ReservedUndos {
		c.ok(rollback("v", "s"))
	}
	c.ok(attach("v", "host-1", false))
	for i := range MaxExportSnapshots {
		c.snapFor(fmt.Sprint("x", i), OwnerExport)
	}
}

func TestVMRollbackAtTheLimitOfUndos(t *testing.T) {
	c := beforeRollback(t, Format)
	vm := c.ok(commandOf(&pb.PutVM{Vm: &pb.VM{Name: "web", Volume: "v", Desired: "stopped", Cpus: 1, MemoryBytes: 64 * mib}, Create: true})).Vm
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(prepare(v, v.Top))
	c.ok(commandOf(&pb.SnapshotVM{Vm: "web", Revision: vm.Revision, Snapshots: &pb.NameSnapshots{Name: "t", Cuts: []*pb.Cut{{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes}}}}))
	c.ok(detachOf(v))
	for range ReservedUndos + MaxSnapshots - 2 {
		c.ok(commandOf(&pb.RollbackVM{Vm: "web", Snapshot: "t"}))
	}
	c.rejected(commandOf(&pb.RollbackVM{Vm: "web", Snapshot: "t"}), status.TooBig, "--no-undo")
	c.ok(commandOf(&pb.RollbackVM{Vm: "web", Snapshot: "t", NoUndo: true}))
}
