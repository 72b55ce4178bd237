// This file runs a policy's scheduled verification of all backups of one subject.

package backupops

import (
	"context"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// runVerify succeeds once it has read everything. Damage becomes the state of the backups.
func runVerify(ctx context.Context, run *admin.TaskRun) (any, error) {
	res, err := reportRun(ctx, run, &pb.ReportRun{})
	if err != nil {
		return nil, err
	}
	cluster, err := Backups(run.Session).clusterUUID(ctx)
	if err != nil {
		return nil, err
	}
	repo, err := Repositories(run.Session).Open(ctx, run.Task().Scope.GetRepository())
	if err != nil {
		return nil, err
	}
	var names []string
	for _, point := range res.Protection.Backups.GetPoints() {
		if point.Complete {
			names = append(names, storedName(res.Protection.Subject, point, cluster))
		}
	}
	xs, err := findWithParts(ctx, repo, names, run.Heartbeat)
	if err != nil {
		return nil, Repositories(run.Session).outsideCause(err)
	}
	bad, objects, err := Backups(run.Session).verifyIndexes(ctx, repo, xs)
	if err != nil {
		return nil, Repositories(run.Session).outsideCause(err)
	}
	if len(bad) > 0 {
		run.Say("%s cannot be restored, for example in %s: %s", units.Count(len(bad), "range"), units.Dash(bad[0].Backup), bad[0].Why)
	}
	err = surveyRepository(ctx, run, repo, surveyRequest{Names: names, Damaged: len(bad) > 0})
	return map[string]int{"backups": len(xs), "objects": objects, "damagedRanges": len(bad)}, Repositories(run.Session).outsideCause(err)
}

// findWithParts returns the named backups and their parts, without those whose index is missing or damaged.
func findWithParts(ctx context.Context, repo *backup.Repo, names []string, step func()) (xs []*backup.Index, err error) {
	all := append([]string{}, names...)
	for i := 0; i < len(all); i++ {
		switch x, err := repo.Find(ctx, all[i]); {
		case err == nil:
			if xs = append(xs, x); i < len(names) {
				all = append(all, x.Parts...)
			}
		case backup.Outside(err) != "" || status.Of(err) != status.NotFound && status.Of(err) != status.Corrupt:
			return nil, err
		}
		step()
	}
	return xs, nil
}
