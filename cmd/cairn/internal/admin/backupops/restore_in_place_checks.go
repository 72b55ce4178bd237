// This file keeps a restore in place from writing the backup of another volume, VM or tenant by mistake.

package backupops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// OverwriteOption is part of the requests for a restore in place.
type OverwriteOption struct {
	AcrossTenants bool `json:"acrossTenants,omitempty" flag:"across-tenants" doc:"allow a restore into a tenant's volume or VM from a backup that is not that tenant's"`
}

// checkTenant refuses to give tenant to, which owns target, the data of a backup of tenant from.
func (o OverwriteOption) checkTenant(backup, from, target, to string) error {
	if o.AcrossTenants || to == "" || to == from {
		return nil
	}
	owner := "no tenant"
	if from != "" {
		owner = "tenant " + from
	}
	return status.Errorf(status.Invalid, "backup %s belongs to %s, and %s to tenant %s, whose users could read its data: choose another backup, or add --across-tenants",
		backup, owner, target, to)
}

// checkSameVolume refuses b as the latest backup of v, if it is of another volume that had v's name.
// asked is the backup's name as the user wrote it.
func (r RepoRef) checkSameVolume(ctx context.Context, asked string, b Backup, v *pb.Volume) error {
	if asked != v.Name || restoredFromName(v) == asked {
		return nil
	}
	own, err := Backups(r.Session).clusterUUID(ctx)
	if err == nil && (b.VolumeID != 0 && b.VolumeID != v.Id || b.ClusterID != "" && b.ClusterID != own) { // old backups omit them
		err = errNamesake("volume", asked, b.ID)
	}
	return err
}

// checkSameVM is checkSameVolume for a VM, whose first disk is root.
func checkSameVM(asked string, m vmManifest, original, vm *pb.VM, root *pb.Volume) error {
	from := restoredFromName(root)
	if asked != vm.Name || original.CreatedUnixNs == vm.CreatedUnixNs || slices.ContainsFunc(m.Disks, func(d manifestDisk) bool { return d.Name == from }) {
		return nil
	}
	return errNamesake("VM", asked, m.ID)
}

// restoredFromName returns the name of the volume from whose backup v was last restored, or "".
func restoredFromName(v *pb.Volume) string {
	name, _ := ids.ParseName(v.GetTags()[volumeops.RestoredFrom])
	return name
}

func errNamesake(what, name, id string) error {
	return status.Errorf(status.Conflict, "the latest backup under the name %[2]s is of another %[1]s that had this name: to restore it anyway, specify it as %[3]s", what, name, ids.SnapshotName(name, id))
}
