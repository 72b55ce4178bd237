// This file keeps what a rollback replaces. The old top layer becomes a snapshot that listings hide and
// snapshot quotas do not count, and a rollback to that snapshot is the undo. Housekeeping deletes it after the
// undelete period, once no clone and no task reads it.

package state

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// OwnerRollback owns the snapshot of what a rollback has replaced.
	OwnerRollback = "rollback"
	// RollbackKeep is how long it stays, unless the minimum undelete period is longer.
	RollbackKeep = 24 * time.Hour
	// ReservedUndos is how many of them a volume can always have. Further ones count towards MaxSnapshots.
	ReservedUndos = 16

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
func (a *apply) checkUndoRoom(v *pb.Volume) error {
	switch n := CountSnapshots(v); {
	case n.Undos < ReservedUndos:
		return a.checkRoomFor(v, OwnerRollback, len(v.Layers)+1)
	case n.Users >= MaxSnapshots:
		return status.Errorf(status.TooBig, "volume %s has no room to keep its present contents, beside those of %d earlier rollbacks: delete a snapshot "+
			"that you do not need (`cairn snapshot ls %[1]s --all` lists them), or add --no-undo to discard the present contents", v.Name, n.Undos)
	}
	return a.checkRoomFor(v, "", len(v.Layers)+1)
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

// unheld returns the rollbackLayers without a hold. It returns none of a deleted or closed volume, whose layers must not change.
func unheld(v *pb.Volume) []*pb.Layer {
	if v.GetDeletedUnixNs() > 0 || v.GetRestoredUnixNs() > 0 {
		return nil
	}
	return slices.DeleteFunc(rollbackLayers(v), func(l *pb.Layer) bool { return len(l.Holds) > 0 })
}

// expiring returns those of unheld that no clone reads. It reads all clones of v.
func expiring(kv KV, v *pb.Volume) []*pb.Layer {
	layers := unheld(v)
	if len(layers) > 0 {
		for _, c := range cloneVolumes(kv, v) {
			layers = slices.DeleteFunc(layers, func(l *pb.Layer) bool { return l.Id == c.Origin.GetLayer() })
		}
	}
	return layers
}

// listRollbacks keeps the deadline of a volume that changes from old, which may be nil, to v.
func listRollbacks(kv KV, old, v *pb.Volume) {
	if !slices.EqualFunc(unheld(old), unheld(v), func(x, y *pb.Layer) bool { return x.Id == y.Id }) {
		listNextExpiry(kv, v)
	}
}

func listNextExpiry(kv KV, v *pb.Volume) {
	if layers := expiring(kv, v); len(layers) > 0 {
		first := slices.MinFunc(layers, func(x, y *pb.Layer) int { return cmp.Compare(x.CreatedUnixNs, y.CreatedUnixNs) })
		kv.Set(key(tDue, uint64(rollbackExpiry(kv, first)), v.Id), []byte{})
	}
}

// redateRollbacks moves the dates of all undos, and sets their deadlines again.
func (a *apply) redateRollbacks(by int64) {
	var volumes []*pb.Volume
	EachVolume(a.kv, func(v *pb.Volume) {
		if len(rollbackLayers(v)) > 0 {
			volumes = append(volumes, v)
		}
	})
	for _, v := range volumes {
		for _, l := range rollbackLayers(v) {
			l.CreatedUnixNs = shiftDate(l.CreatedUnixNs, by)
		}
		put(a.kv, key(tVolume, v.Id), v)
		listNextExpiry(a.kv, v)
	}
}

// expireRollbacks stores v, which may be nil, without the snapshots whose time is over.
func (a *apply) expireRollbacks(v *pb.Volume) {
	over := slices.DeleteFunc(expiring(a.kv, v), func(l *pb.Layer) bool { return rollbackExpiry(a.kv, l) > a.now })
	for _, l := range over {
		a.dropSnapshot(v, l)
	}
	if len(over) > 0 {
		put(a.kv, key(tVolume, v.Id), v)
	} else { // the minimum has grown, or a clone reads the oldest
		listNextExpiry(a.kv, v)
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
