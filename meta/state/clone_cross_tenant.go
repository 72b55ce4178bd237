package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file handles encrypted clones whose parent belongs to another tenant.
//
// A clone reads the blocks that it has not written from its parent, with the parent's encryption
// key. Across tenants that dependency is only temporary. The clone has its own key from the start,
// its gateway copies the parent's data (package chunk/gateway), and the clone is then flattened, so
// that the parent and its key can be removed.

// defaultKey is the wrapping key used when no other is named (see package chunk/vault).
const defaultKey = "default"

// cloneFor returns a new clone's tenant and wrapping key. A clone for another tenant does not
// inherit the key of its parent's tenant, because destroying that key must affect only that
// tenant's volumes.
func (a *apply) cloneFor(o *pb.Volume, op *pb.CloneVolume) (tenant, wrappedBy string, err error) {
	tenant, wrappedBy = o.Tenant, o.WrappedBy
	if op.Tenant != nil && *op.Tenant != o.Tenant {
		if tenant = *op.Tenant; tenant != "" && !validName(tenant) {
			return "", "", badName("tenant", tenant)
		}
		if err := a.checkTenant(tenant); err != nil {
			return "", "", err
		}
		if own := a.wrappedFor(tenant); own != "" {
			wrappedBy = own
		} else if wrappedBy != "" {
			wrappedBy = defaultKey
		}
	}
	if op.WrappedBy != "" || FormatOf(a.kv) >= 7 {
		asked, err := a.keyForNew(tenant, op.WrappedBy)
		if err != nil {
			return "", "", err
		}
		wrappedBy = cmp.Or(asked, wrappedBy)
	}
	if wrappedBy != o.WrappedBy {
		err = a.checkCanEncrypt(wrappedBy)
	}
	return tenant, wrappedBy, err
}

// readsWithForeignKey reports whether a volume reads with another tenant's encryption key.
func (a *apply) readsWithForeignKey(v *pb.Volume) bool {
	return slices.ContainsFunc(ancestors(a.kv, v), func(o *pb.Origin) bool {
		x := VolumeByID(a.kv, o.VolumeId)
		return x.GetWrappedBy() != "" && x.GetTenant() != v.Tenant
	})
}

// toCopy returns an upper bound on the additional space that a clone needs once it is flattened.
func (a *apply) toCopy(v *pb.Volume) (bytes uint64) {
	if !v.Parting {
		return 0
	}
	for _, o := range ancestors(a.kv, v) {
		bytes += VolumeByID(a.kv, o.VolumeId).GetChunkCount() * v.ChunkBytes * uint64(v.Replicas)
	}
	size := (v.SizeBytes + v.ChunkBytes - 1) / v.ChunkBytes * v.ChunkBytes
	return min(bytes, size*uint64(v.Replicas)-min(placed(v), size*uint64(v.Replicas)))
}

// checkTenantChange refuses to move a volume to another tenant while clones read with its key, or
// while its own snapshots still read from an encrypted parent.
func (a *apply) checkTenantChange(v *pb.Volume) error {
	if o := VolumeByID(a.kv, v.Origin.GetVolumeId()); o.GetWrappedBy() != "" {
		if err := checkFlat(v); err != nil {
			return err
		}
	}
	if names := a.clonesOf(v, nil); v.WrappedBy != "" && len(names) > 0 {
		return status.Errorf(status.Held, "clones read encrypted blocks of volume %s with its key: %s: flatten or remove them before you move it to another tenant", v.Name, listed(names))
	}
	return nil
}

// checkNotCopying refuses a snapshot of a clone that is still being copied, because the snapshot
// would keep it dependent on its parent.
func checkNotCopying(v *pb.Volume) error {
	if !v.Parting {
		return nil
	}
	if v.ShrunkFrom > 0 && v.Origin.GetSizeBytes() > v.SizeBytes {
		return status.Errorf(status.Held, "volume %s must be copied from another tenant's volume before it can have a snapshot, and the copy "+
			"waits for its shrink: run `cairn volume undo-shrink %[1]s`, with --forget to make the shrink final", v.Name)
	}
	return status.Errorf(status.Held, "volume %s is still being copied from another tenant's volume and needs that tenant's key until "+
		"then: take the snapshot when `cairn volume show %s` no longer lists a parent", v.Name, v.Name)
}

// MayOpen reports whether a host has all encryption keys needed to read a volume.
func MayOpen(kv KV, v *pb.Volume, host string) bool {
	return (&apply{kv: kv}).checkOpens(v, host, false) == nil
}
