// This file keeps what a rollback replaces. The old top layer becomes a snapshot that listings hide and
// snapshot quotas do not count, and a rollback to that snapshot is the undo. Housekeeping deletes it after the
// undelete period, once no clone and no task reads it.

package state

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// OwnerRollback owns the snapshot of what a rollback has replaced.
	OwnerRollback = "rollback"
	// RollbackKeep is how long it stays, unless the minimum undelete period is longer.
	RollbackKeep = 24 * time.Hour
	// MaxRollbackSnapshots limits them for one volume.
	MaxRollbackSnapshots = 16

	rollbackUndoFormat = 9
)

// rollbackLayers returns the snapshots that OwnerRollback owns, oldest first.
func rollbackLayers(v *pb.Volume) (layers []*pb.Layer) {
	for _, l := range v.GetLayers() {
		if l.Owner == OwnerRollback {
			layers = append(layers, l)
		}
	}
	return layers
}

// UndoOfRollback returns the snapshot that undoes a rollback of v to the named snapshot, if that was the last
// change of its layers. Otherwise it returns "".
func UndoOfRollback(v *pb.Volume, to string) string {
	kept, top := rollbackLayers(v), layer(v, v.GetTop())
	if len(kept) == 0 || kept[len(kept)-1].CreatedUnixNs != top.CreatedUnixNs || layer(v, top.Parent).GetName() != to {
		return ""
	}
	return kept[len(kept)-1].Name
}

// keepsReplaced reports whether a user's rollback of v can be undone.
func (a *apply) keepsReplaced(v *pb.Volume) bool {
	return FormatOf(a.kv) >= rollbackUndoFormat && a.mayHaveData(v)
}

// checkUndoRoom refuses another undo of a volume that has as many as it may.
func checkUndoRoom(v *pb.Volume) error {
	kept := rollbackLayers(v)
	if len(kept) < MaxRollbackSnapshots {
		return nil
	}
	return status.Errorf(status.TooBig, "volume %s keeps what %d rollbacks have replaced, which is the limit: delete the oldest with `cairn snapshot rm %s`, "+
		"or add --no-undo to discard its present contents", v.Name, len(kept), ids.SnapshotName(v.Name, kept[0].Name))
}

// keepReplaced makes a snapshot of the top layer that v had before its rollback.
func (a *apply) keepReplaced(v, before *pb.Volume) {
	l := layer(v, before.Top)
	name := fmt.Sprint("before-rollback-", l.Id)
	for snapshot(v, name) != nil {
		name += "a"
	}
	closeLayer(v, l, pb.LayerState_LAYER_STATE_SNAPSHOT)
	l.Name, l.Owner, l.CreatedUnixNs, l.SizeBytes = name, OwnerRollback, a.now, before.SizeBytes
	l.Keys, l.KeyCheck = union(l.Keys, ownKeys(before)...), before.KeyCheck
	if len(l.Keys) != 1 || before.Rekeying {
		a.doubtKeys(v)
	}
	a.event("volume %s: snapshot %s keeps its previous contents until %s", v.Name, name, stamp(rollbackExpiry(a.kv, l)))
}

func rollbackExpiry(kv KV, l *pb.Layer) int64 {
	return l.CreatedUnixNs + max(int64(RollbackKeep), MinimumRetention(kv)*1e9)
}

// expiring returns the rollbackLayers that nothing uses. The layers of a deleted or closed volume must not change.
func expiring(kv KV, v *pb.Volume) []*pb.Layer {
	if v.GetDeletedUnixNs() > 0 || v.GetRestoredUnixNs() > 0 {
		return nil
	}
	return slices.DeleteFunc(rollbackLayers(v), func(l *pb.Layer) bool {
		return len(l.Holds) > 0 || slices.ContainsFunc(cloneVolumes(kv, v), func(c *pb.Volume) bool { return c.Origin.GetLayer() == l.Id })
	})
}

// listRollbacks sets the deadlines of a volume that is being stored.
func listRollbacks(kv KV, v *pb.Volume) {
	for _, l := range expiring(kv, v) {
		kv.Set(key(tDue, uint64(rollbackExpiry(kv, l)), v.Id), []byte{})
	}
}

// expireRollbacks stores v, which may be nil, without the snapshots whose time is over.
func (a *apply) expireRollbacks(v *pb.Volume) {
	kept := expiring(a.kv, v)
	for _, l := range kept {
		if rollbackExpiry(a.kv, l) <= a.now {
			a.dropSnapshot(v, l)
		}
	}
	if len(kept) > 0 { // also if the minimum has grown, for the new deadline
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// removedByRestore is the description of a volume's part of an undo snapshot, if the restore has taken
// the volume out of its VM and left its data alone.
const removedByRestore = "removed from its VM by the restore"

// noteRemoved marks the undo snapshot of a volume that a restored VM, which may be nil, does not have.
func (a *apply) noteRemoved(t *pb.Task, v *pb.Volume, restored *pb.VM) {
	if restored != nil && !slices.Contains(VolumesOf(restored), v.Name) && FormatOf(a.kv) >= rollbackUndoFormat {
		snapshot(v, undoOf(t)).Description = removedByRestore
	}
}

// onlyReturns reports whether a rollback of a VM takes v back as it is. It may have been used elsewhere since.
func (a *apply) onlyReturns(v *pb.Volume, snapshotName string) bool {
	return snapshot(v, snapshotName).GetDescription() == removedByRestore && FormatOf(a.kv) >= rollbackUndoFormat
}
