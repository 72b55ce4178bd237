// This file resolves backup names in a repository that several clusters may share, and in which
// several volumes may have had one name.

package backupops

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// clusterUUID returns the cluster's random ID, or "" if it has none yet.
func (s BackupService) clusterUUID(ctx context.Context) (string, error) {
	cluster, _, err := s.writer(ctx)
	return cluster, err
}

// OrderedState is the first state version in which no host deletes a backup without its receipt.
const OrderedState = 9

// writer returns the cluster's random ID, and whether its backups get an order.
func (s BackupService) writer(ctx context.Context) (cluster string, ordered bool, err error) {
	// Every reply carries both. A cluster query would wait for unreachable nodes.
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return rep.GetClusterUuid(), rep.GetStateVersion() >= OrderedState, err
}

// orderDocument makes x the newest document of its name.
func (s BackupService) orderDocument(ctx context.Context, repo *backup.Repo, x *backup.Index) error {
	_, ordered, err := s.writer(ctx)
	if err != nil || !ordered {
		return err
	}
	l, err := repo.ListSome(ctx, x.Volume, func(complete []string) []string { return slices.Clone(complete[max(0, len(complete)-1):]) })
	x.Follow(l.Documents, nil)
	return err
}

// Find finds the backup to restore: VOLUME@ID, or the newest of VOLUME. It refuses a
// bare name as checkUnambiguous does.
func (s BackupService) Find(ctx context.Context, repo *backup.Repo, name string) (*backup.Index, error) {
	x, err := repo.Find(ctx, name)
	if err != nil {
		return nil, err
	}
	own, err := s.clusterUUID(ctx)
	if err == nil {
		err = checkUnambiguous(ctx, repo, name, x, own, repoOwner{})
	}
	if err != nil {
		return nil, err
	}
	return x, nil
}

// backupClockSkew is how far in the future a backup may be dated and still count as the newest.
const backupClockSkew = 5 * time.Minute

// checkUnambiguous refuses x, the newest backup, as the meaning of a bare name for the cluster with the id own:
// if several clusters have backed up that name and x is another cluster's, if the name has passed from one volume
// or VM to another, or if x may be the newest only because of a wrong clock.
func checkUnambiguous(ctx context.Context, repo *backup.Repo, name string, x *backup.Index, own string, owner repoOwner) error {
	present := time.Now().Add(backupClockSkew)
	foreign, future := x.ClusterUUID != "" && x.ClusterUUID != own, x.Created().After(present)
	if ids.IsSnapshot(name) {
		return nil
	}
	what, subject := "volume", x.Volume
	if kind, name := x.Document(); kind == backup.DocumentVM {
		what, subject = "VM", name
	}
	l, err := repo.Outlines(ctx, x.Volume, nil)
	for _, o := range slices.Backward(slices.Concat(l.Complete, l.Documents)) {
		if future && !o.Created().After(present) {
			return status.Errorf(status.Conflict, "a backup of %s %s is dated in the future (%s), so a clock was or is wrong, and the newest backup is unknown: specify that one as %s, or the newest with a past date as %s",
				what, subject, x.Created().Format(time.RFC3339), ids.SnapshotName(subject, x.ID), ids.SnapshotName(subject, o.ID))
		}
		if foreign && o.ClusterUUID != "" && o.ClusterUUID != x.ClusterUUID {
			return status.Errorf(status.Conflict, "several clusters have backed up a %s named %s to %s: specify the backup, for example %s of %s or %s of %s",
				what, subject, repo, ids.SnapshotName(subject, x.ID), whichCluster(x, own), ids.SnapshotName(subject, o.ID), whichCluster(o, own))
		}
		if owner.has(o) && areNamesakes(x, o) {
			return status.Errorf(status.Conflict, "more than one %s has been backed up to %s under the name %s: specify the backup, for example %s of the latest one or %s of an earlier one",
				what, repo, subject, ids.SnapshotName(subject, x.ID), ids.SnapshotName(subject, o.ID))
		}
	}
	return err
}

// areNamesakes reports whether two backups with one name are of unrelated volumes or VMs of one cluster.
func areNamesakes(a, b *backup.Index) bool {
	return a.ClusterUUID == b.ClusterUUID && !a.Subject().Is(b.Subject()) && !a.FirstSubject().Is(b.FirstSubject())
}

// noteRestore sets x.Continues if v, which is x's volume or the first disk of its VM, has taken the place of what
// it was restored from. Each backup passes that on, because the one that was restored may expire.
func noteRestore(ctx context.Context, repo *backup.Repo, x *backup.Index, v *pb.Volume) error {
	from := v.GetTags()[volumeops.RestoredFrom]
	volume, id := ids.ParseName(from)
	if id == "" || volume != x.Volume && len(x.Parts) == 0 {
		return nil
	}
	l, err := repo.ListSome(ctx, x.Volume, func(complete []string) []string { return append([]string{id}, complete[max(0, len(complete)-1):]...) })
	for _, y := range slices.Concat(l.Complete, l.Documents) { // oldest first
		restored := y.Name() == from || slices.Contains(y.Parts, from)
		if y.ClusterUUID == x.ClusterUUID && y.Tenant() == x.Tenant() && (restored || y.Continues != nil && y.Subject().Is(x.Subject())) {
			x.Continues = new(y.FirstSubject())
		}
	}
	return err
}

func whichCluster(x *backup.Index, own string) string {
	if x.ClusterUUID == own {
		return "this cluster"
	}
	return "cluster " + x.ClusterUUID
}
