// This file resolves backup names in a repository that several clusters may share.

package admin

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// clusterUUID returns the cluster's random ID, or "" if it has none yet.
func (s BackupService) clusterUUID(ctx context.Context) (string, error) {
	cluster, _, err := s.writer(ctx)
	return cluster, err
}

// orderedState is the first state version in which no host deletes a backup without its receipt.
const orderedState = 9

// writer returns the cluster's random ID, and whether its backups get an order.
func (s BackupService) writer(ctx context.Context) (cluster string, ordered bool, err error) {
	// Every reply carries both. A cluster query would wait for unreachable nodes.
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return rep.GetClusterUuid(), rep.GetStateVersion() >= orderedState, err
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
// bare name that several clusters have backed up, unless the newest backup is this cluster's.
func (s BackupService) Find(ctx context.Context, repo *backup.Repo, name string) (*backup.Index, error) {
	x, err := repo.Find(ctx, name)
	if err != nil {
		return nil, err
	}
	own, err := s.clusterUUID(ctx)
	if err == nil {
		err = checkUnambiguous(ctx, repo, name, x, own)
	}
	if err != nil {
		return nil, err
	}
	return x, nil
}

// backupClockSkew is how far in the future a backup may be dated and still count as the newest.
const backupClockSkew = 5 * time.Minute

// checkUnambiguous refuses x as the meaning of name for the cluster with the id own. It also refuses a backup
// that may be the newest only because of a wrong clock.
func checkUnambiguous(ctx context.Context, repo *backup.Repo, name string, x *backup.Index, own string) error {
	present := time.Now().Add(backupClockSkew)
	foreign, future := x.ClusterUUID != "" && x.ClusterUUID != own, x.Created().After(present)
	if ids.IsSnapshot(name) || !foreign && !future {
		return nil
	}
	what, subject := "volume", x.Volume
	if kind, name := x.Document(); kind == backup.DocumentVM {
		what, subject = "VM", name
	}
	l, err := repo.Summaries(ctx, x.Volume, nil)
	for _, o := range slices.Backward(slices.Concat(l.Complete, l.Documents)) {
		if future && !o.Created().After(present) {
			return status.Errorf(status.Conflict, "a backup of %s %s is dated in the future (%s), so a clock was or is wrong, and the newest backup is unknown: specify that one as %s, or the newest with a past date as %s",
				what, subject, x.Created().Format(time.RFC3339), ids.SnapshotName(subject, x.ID), ids.SnapshotName(subject, o.ID))
		}
		if foreign && o.ClusterUUID != "" && o.ClusterUUID != x.ClusterUUID {
			return status.Errorf(status.Conflict, "several clusters have backed up a %s named %s to %s: specify the backup, for example %s of %s or %s of %s",
				what, subject, repo, ids.SnapshotName(subject, x.ID), whichCluster(x, own), ids.SnapshotName(subject, o.ID), whichCluster(o, own))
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
