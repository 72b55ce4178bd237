// This file purges the deleted auxiliary volumes of VMs early when nothing else keeps an image or a
// tenant from being removed, or a volume from fitting into its tenant's quota. Users did not create
// these volumes and do not see them in listings.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// maxPurgedForQuota bounds the purgeable volumes that one command purges to make room.
const maxPurgedForQuota = 64

// isPurgeable reports whether v is a deleted auxiliary volume that one command can purge.
func (a *apply) isPurgeable(v *pb.Volume) bool {
	_, auxiliary := v.GetTags()[AuxiliaryTag]
	return auxiliary && v.DeletedUnixNs > 0 && v.ChunkCount < purgeChunks && FormatOf(a.kv) >= 7 &&
		!a.isProtected(v) && a.afterClones(v) == 0
}

// yields reports whether a purgeable volume gives way to a command that has not asked for its end. Within the
// minimum undelete period its data does not, even for an administrator.
func (a *apply) yields(v *pb.Volume) bool {
	return FormatOf(a.kv) < SafeguardsFormat || a.now >= v.DeletedUnixNs+MinimumRetention(a.kv)*1e9 || !a.mayHaveData(v)
}

// purgeableClones returns the clones of a volume if all of them are purgeable, and otherwise nil.
func (a *apply) purgeableClones(v *pb.Volume) []*pb.Volume {
	clones := cloneVolumes(a.kv, v)
	if slices.ContainsFunc(clones, func(c *pb.Volume) bool { return !a.isPurgeable(c) || !a.yields(c) }) {
		return nil
	}
	return clones
}

// purgeableOf returns a tenant's purgeable volumes.
func (a *apply) purgeableOf(t *pb.Tenant) []*pb.Volume {
	if t.GetDeletedBytes() == 0 {
		return nil
	}
	return slices.DeleteFunc(DeletedVolumes(a.kv), func(v *pb.Volume) bool { return v.Tenant != t.Name || !a.isPurgeable(v) })
}

func (a *apply) purgeEarly(volumes []*pb.Volume) {
	for _, v := range volumes {
		a.event("volume %s purged", v.Name)
		a.purgeSome(VolumeByID(a.kv, v.Id))
	}
}

// doWithinQuota is withinLimits. If a new or larger volume, or a new chunk, fits into its tenant's quota only
// without some purgeable volumes, it purges those: the largest first, which are discs, and then the oldest.
// It spares those that are kept for longer than the default.
func (a *apply) doWithinQuota(cmd *pb.Command) (*pb.Result, error) {
	res, refusal := a.withinLimits(cmd)
	if status.Of(refusal) != status.NoSpace {
		return res, refusal
	}
	spare := slices.DeleteFunc(a.purgeableInQuota(cmd), func(v *pb.Volume) bool {
		return v.PurgeUnixNs-v.DeletedUnixNs > retiredKeepSeconds*1e9 || !a.yields(v)
	})
	slices.SortStableFunc(spare, func(x, y *pb.Volume) int {
		return cmp.Or(cmp.Compare(y.SizeBytes, x.SizeBytes), cmp.Compare(x.DeletedUnixNs, y.DeletedUnixNs))
	})
	if len(spare) == 0 {
		return nil, refusal
	}
	err := a.atomically(func(a *apply) error {
		err := refusal
		for i := 0; i < min(len(spare), maxPurgedForQuota) && status.Of(err) == status.NoSpace; i++ {
			a.purgeEarly(spare[i : i+1])
			res, err = a.withinLimits(cmd)
		}
		return err
	})
	if err != nil {
		return nil, refusal
	}
	return res, nil
}

// purgeableInQuota returns the purgeable volumes that count towards the quota for which cmd may have been
// refused. They never give way to the scratch volumes of a policy's drill.
func (a *apply) purgeableInQuota(cmd *pb.Command) []*pb.Volume {
	if a.task.GetPolicy() != "" {
		return nil
	}
	id, chunks := ChunksWanted(cmd)
	if chunks == 0 {
		if t := one[pb.Tenant](a.kv, key(tTenant, a.chargedFor(cmd))); t.GetLogicalQuotaBytes() > 0 || t.GetVolumeQuota() > 0 {
			return a.purgeableOf(t)
		}
		return nil
	}
	v := VolumeByID(a.kv, id)
	if checkStorage(tenantNamed(a.kv, v.GetTenant()), 0, uint64(chunks)*v.GetChunkBytes()*uint64(v.GetReplicas())) == nil || owningTask(a.kv, v.Owner).GetPolicy() != "" {
		return nil
	}
	return slices.DeleteFunc(a.purgeableOf(one[pb.Tenant](a.kv, key(tTenant, v.Tenant))), func(v *pb.Volume) bool { return placed(v) == 0 })
}

// chargedFor returns the tenant for which a command creates or grows a volume, or "".
func (a *apply) chargedFor(cmd *pb.Command) string {
	switch op := cmd.Op.(type) {
	case *pb.Command_CreateVolume:
		return op.CreateVolume.GetTenant()
	case *pb.Command_CreateVolumes:
		return op.CreateVolumes.GetLike().GetTenant()
	case *pb.Command_ResizeVolume:
		return VolumeByName(a.kv, op.ResizeVolume.Volume).GetTenant()
	case *pb.Command_CloneVolume:
		if op.CloneVolume.Tenant != nil {
			return *op.CloneVolume.Tenant
		}
		return VolumeByName(a.kv, op.CloneVolume.Volume).GetTenant()
	}
	return ""
}
