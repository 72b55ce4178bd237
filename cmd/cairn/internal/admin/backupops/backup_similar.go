// This file chooses the backup with which a volume that has no base shares its data.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// similarBackup names the backup that x, which has been begun, most likely shares data with. That is the first of these:
// the volume's last backup, the one that it was restored from, its origin's, a relative's, or the last with its name.
//
// A tenant's volume shares nothing with other tenants, but for a shared image's own backup. The number of bytes that it
// writes would tell whether their data equals its own, and it would keep their data after they have deleted it.
func (s BackupService) similarBackup(ctx context.Context, repo *backup.Repo, o backupSource, x *backup.Index) (string, error) {
	var last *backup.Index
	for _, y := range o.Complete {
		if y.ID != x.ID {
			last = y
		}
	}
	if last != nil && o.made(last) {
		return last.Name(), nil
	}
	if i := slices.IndexFunc(o.Running, func(y *backup.Index) bool { return o.made(y) && holdsPacks(y) && y.Left != nil }); i >= 0 {
		return o.Running[i].Left.From, nil // its data is reused only with the same choice
	}
	former, err := s.FormerTenants(ctx, o.v.Tenant)
	if err != nil {
		return "", err
	}
	owner := repoOwner{o.v.Tenant, former}
	ancestors, origin := s.ancestors(ctx, o.v)
	similar, err := o.sourceBackup(ctx, repo, owner, origin)
	if err == nil && o.ordered { // release 1.2.0 would leave the families unencrypted in a conversion
		var families []string
		for _, id := range ancestors {
			families = append(families, fmt.Sprintf("%s %d %q %d", o.cluster, id, owner.tenant, former.UntilUnixNs))
		}
		var relative string
		awaited := map[string]bool{}
		relative, err = repo.JoinFamilies(ctx, x, families, func(y *backup.Index) bool { return similar == "" && s.await(ctx, y, awaited) })
		similar = cmp.Or(similar, relative)
	}
	if similar == "" && last != nil && owner.has(last) {
		similar = last.Name()
	}
	return similar, err
}

// made reports whether x is a backup of this volume, and not only of its name.
func (o backupSource) made(x *backup.Index) bool {
	return x.VolumeID == o.v.Id && cmp.Or(x.ClusterUUID, o.cluster) == o.cluster
}

// ancestors returns the IDs of a volume, its origin, and so on up to the first that the caller cannot see. origin is nil
// if there is none to be seen.
func (s BackupService) ancestors(ctx context.Context, v *pb.Volume) (all []uint64, origin *pb.Volume) {
	for all = []uint64{v.Id}; v.GetOrigin() != nil; origin = cmp.Or(origin, v) {
		all = append(all, v.Origin.VolumeId)
		v, _ = s.Meta.Volume(ctx, volumeops.ByID(v.Origin.VolumeId)) // a failure only costs space
	}
	return all, origin
}

// sourceBackup names the backup that the volume was restored from, or else the newest of its origin, if it may share that.
func (o backupSource) sourceBackup(ctx context.Context, repo *backup.Repo, owner repoOwner, origin *pb.Volume) (string, error) {
	_, image := origin.GetTags()[state.ImageTag]
	for _, name := range []string{o.v.Tags[volumeops.RestoredFrom], origin.GetName()} {
		if name == "" || checkBackupName(name) != nil {
			continue
		}
		y, err := repo.Find(ctx, name)
		if kind := status.Of(err); kind == status.NotFound || kind == status.Corrupt {
			continue
		} else if err != nil {
			return "", err
		}
		ofOrigin := y.VolumeID == origin.GetId() && cmp.Or(y.ClusterUUID, o.cluster) == o.cluster
		if y.Damage == "" && (name != origin.GetName() || ofOrigin) && (owner.has(y) || ofOrigin && image && y.Tenant() == "") {
			return y.Name(), nil
		}
	}
	return "", nil
}

// await reports whether to go on waiting for a relative's backup: unless its task is known not to be running. It says
// so once for each.
func (s BackupService) await(ctx context.Context, y *backup.Index, said map[string]bool) bool {
	if y.Task != 0 {
		t, err := admin.Tasks(s.Session).Get(ctx, y.Task)
		if status.Of(err) == status.NotFound || err == nil && t.State != pb.TaskState_TASK_STATE_RUNNING {
			return false
		}
	}
	if !said[y.Name()] {
		said[y.Name()] = true
		s.Say("waiting for backup %s, whose volume has the same origin, so that their common data is stored once", y.Name())
	}
	if s.TaskRun != nil {
		s.TaskRun.Heartbeat()
	}
	return true
}
