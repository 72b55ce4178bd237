// This file finds the backups that the cluster knows of, but of which the repository has no trace, as after
// its return to an earlier state.

package backupops

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// selectsBackup reports whether selected, which is VOLUME@ID, VOLUME or "", includes the backup VOLUME@ID.
func selectsBackup(selected, name string) bool {
	return selected == "" || name == selected || strings.HasPrefix(name, selected+"@")
}

// vanished returns those of the policies' newest backups that selected includes and the repository has lost.
func (v verified) vanished(ctx context.Context, r RepoRef, selected string) (lost []BadBackup, _ error) {
	if r.Repo != nil || !r.AsOf.IsZero() {
		return nil, nil
	}
	rep, _ := Policies(r.Session).query(ctx, "", true) // updateCluster warns if the policies cannot be read
	for _, p := range rep.GetProtections() {
		points := slices.DeleteFunc(p.Record.GetBackups().GetPoints(), func(point *pb.RecoveryPoint) bool { return !point.Complete })
		if !rep.Policies.GetSurveys() || !p.Selected || len(points) == 0 || p.Record.Repository != r.Name {
			continue
		}
		name := storedName(p.Record.Subject, points[len(points)-1], rep.ClusterUuid)
		if !selectsBackup(selected, name) || v.Intact[name] {
			continue
		}
		if gone, err := r.hasLost(ctx, name); gone {
			lost = append(lost, BadBackup{Backup: name, Why: "a policy has made it, but the repository lacks it"})
		} else if err != nil && status.Of(err) != status.Corrupt { // the verification has reported a damaged index
			return lost, err
		}
	}
	return lost, nil
}

// checkNewestExists refuses to take a backup as the newest of its series from a repository that has lost a newer one
// of a policy. shown is its name for users.
func (r RepoRef) checkNewestExists(ctx context.Context, newest, shown string) error {
	series, _ := ids.ParseName(newest)
	lost, err := verified{Intact: map[string]bool{newest: true}}.vanished(ctx, r, series)
	if len(lost) > 0 {
		err = status.Errorf(status.Corrupt, "%s lacks %s, a policy's newest backup: check that the repository is mounted and complete; to use the newest backup that it has, "+
			"name it: %s", r.Name, lost[0].Backup, shown)
	}
	return err
}

// checkBaseExists is checkNewestExists for backups by hand, of which a volume keeps the newest one's snapshot.
func (r RepoRef) checkBaseExists(ctx context.Context, volume, shown string) error {
	if r.Meta == nil || !r.AsOf.IsZero() {
		return nil
	}
	v, err := r.Meta.Volume(ctx, volume)
	if status.Of(err) == status.NotFound {
		return nil
	} else if err != nil {
		return err
	}
	owner, err := r.baseOwner(ctx)
	bases := slices.DeleteFunc(v.Layers, func(l *pb.Layer) bool { return !isBase(l) || l.Owner != owner })
	if err != nil || len(bases) == 0 {
		return err
	}
	base := ids.SnapshotName(volume, strings.TrimPrefix(bases[len(bases)-1].Name, backupSnapshot))
	if newest, err := r.Show(ctx, volume); err != nil || newest.VolumeID != v.Id || newest.Name() == base {
		return nil // the caller reports an error
	}
	if lost, err := r.hasLost(ctx, base); !lost {
		return err
	}
	all, err := r.Backups(ctx, volume)
	if err == nil && !slices.ContainsFunc(all, func(b Backup) bool { return b.Name() == base }) { // otherwise it is not complete yet
		err = status.Errorf(status.Corrupt, "%s lacks %s, the newest backup that was made there: unless you have deleted that, check that the repository is mounted and complete; "+
			"to use the newest backup that it has, name it: %s", r, base, shown)
	}
	return err
}

func (r RepoRef) baseOwner(ctx context.Context) (string, error) {
	if r.Repo != nil {
		return BaseOwner(r.Repo), nil
	}
	row, err := Repositories(r.Session).get(ctx, r.Name)
	return ownerAt(row.GetUrl(), row.GetId()), err
}

// hasLost reports whether the repository has neither the backup VOLUME@ID nor a newer one. With a newer
// one it may have expired, just now or before a restore of the metadata.
func (r RepoRef) hasLost(ctx context.Context, name string) (bool, error) {
	if _, err := r.Show(ctx, name); status.Of(err) != status.NotFound {
		return false, err
	}
	volume, id := ids.ParseName(name)
	newest, err := r.Show(ctx, volume)
	if status.Of(err) == status.NotFound {
		return true, nil
	}
	return err == nil && backup.Damaged{ID: id}.MayBeNewer(newest.ID), err
}
