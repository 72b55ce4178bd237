// This file purges the deleted auxiliary volumes of VMs early when nothing else keeps an image or a
// tenant from being removed. Users did not create these volumes and do not see them in listings.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// isLeftover reports whether v is a deleted auxiliary volume that one command can purge.
func (a *apply) isLeftover(v *pb.Volume) bool {
	_, auxiliary := v.GetTags()[AuxiliaryTag]
	return auxiliary && v.DeletedUnixNs > 0 && v.ChunkCount < purgeChunks && FormatOf(a.kv) >= wholeVMFormat
}

// leftoverClones returns the clones of a volume if all of them are leftovers, and otherwise nil.
func (a *apply) leftoverClones(v *pb.Volume) (clones []*pb.Volume) {
	a.kv.Scan(key(tOrigin, v.Id), nil, func(k, _ []byte) bool {
		if clones = append(clones, VolumeByID(a.kv, u64(k[9:]))); !a.isLeftover(clones[len(clones)-1]) {
			clones = nil
		}
		return clones != nil
	})
	return clones
}

// leftoversOf returns a tenant's leftovers.
func (a *apply) leftoversOf(t *pb.Tenant) []*pb.Volume {
	if t.GetDeletedBytes() == 0 {
		return nil
	}
	return slices.DeleteFunc(DeletedVolumes(a.kv), func(v *pb.Volume) bool { return v.Tenant != t.Name || !a.isLeftover(v) })
}

func (a *apply) purgeLeftovers(volumes []*pb.Volume) {
	for _, v := range volumes {
		a.event("volume %s purged", v.Name)
		a.purgeSome(VolumeByID(a.kv, v.Id))
	}
}
