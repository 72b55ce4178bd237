// This file resolves backup names in a repository that several clusters may share.

package admin

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// clusterUUID returns the cluster's random ID, or "" if it has none yet.
func (s BackupService) clusterUUID(ctx context.Context) (string, error) {
	// Every reply carries the ID. A cluster query would wait for unreachable nodes.
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return rep.GetClusterUuid(), err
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

// checkUnambiguous refuses x as the meaning of name for the cluster with the id own.
func checkUnambiguous(ctx context.Context, repo *backup.Repo, name string, x *backup.Index, own string) error {
	if ids.IsSnapshot(name) || x.ClusterUUID == "" || x.ClusterUUID == own {
		return nil
	}
	what, subject := "volume", x.Volume
	if kind, name := x.Document(); kind == backup.DocumentVM {
		what, subject = "VM", name
	}
	l, err := repo.Summaries(ctx, x.Volume, nil)
	for _, o := range slices.Backward(slices.Concat(l.Complete, l.Documents)) {
		if o.ClusterUUID != "" && o.ClusterUUID != x.ClusterUUID {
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
