// This file holds the rules on which the CSI driver relies. Kubernetes deletes volumes, snapshots and
// clones in any order, and several controllers may act at once.

package state

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// AbandonedTag marks a volume that the CSI driver deletes once no snapshot or clone needs it. An
// undelete removes the tag, so that the volume stays.
const AbandonedTag = "csi-deleted"

// MaxDescriptionBytes limits the description of a snapshot.
const MaxDescriptionBytes = 128

// UsersSnapshot returns a snapshot of v that has no owner, or nil.
func UsersSnapshot(v *pb.Volume) *pb.Layer {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && OwnerOf(l) == "" {
			return l
		}
	}
	return nil
}

// checkUnneeded refuses to delete a volume that has a user's snapshot, or a clone that is not deleted.
func (a *apply) checkUnneeded(v *pb.Volume) error {
	if l := UsersSnapshot(v); l != nil {
		return status.Errorf(status.Conflict, "volume %s has snapshot %s: delete it first", v.Name, l.Name)
	}
	for _, c := range cloneVolumes(a.kv, v) {
		if c.DeletedUnixNs == 0 {
			return status.Errorf(status.Conflict, "volume %s has clone %s: flatten or remove it first", v.Name, c.Name)
		}
	}
	return nil
}

// checkIfTags is the comparison of a compare-and-set on a volume's tags.
func (a *apply) checkIfTags(v *pb.Volume, want map[string]string) error {
	for _, k := range slices.Sorted(maps.Keys(want)) {
		if v.Tags[k] != want[k] {
			return status.Errorf(status.Conflict, "tag %.40q of volume %s was changed by a concurrent request: retry", k, v.Name)
		}
	}
	return nil
}
