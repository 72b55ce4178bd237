// This file lists the kinds of tasks that work on repositories, and what their attempts have in common.

package backupops

import (
	"context"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/policy"
)

func init() {
	for kind, steps := range map[string]admin.TaskFunc{
		"backup":          runBackup,
		"drill":           runDrill,
		inPlaceKind:       runRestoreInPlace,
		"protect":         runPolicy,
		"restore":         runRestore,
		surveyKind:        runSurvey,
		"sweep":           runSweep,
		"verify":          runVerify,
		"vm-backup":       runVMBackup,
		"vm-restore":      runVMRestore,
		partialBackupKind: runVMBackup,
		policy.DemoteKind: runDemote,
		policy.ExpireKind: runStandbyExpire,
		policy.RetireKind: runRetire,
		policy.ScanKind:   runStandbyScan,
		policy.UpdateKind: runStandbyUpdate,
	} {
		admin.TaskKinds[kind] = func(ctx context.Context, r *admin.TaskRun) (any, error) {
			result, err := withinShare(ctx, r, steps)
			reportRepository(ctx, r, err)
			return result, err
		}
	}
}

// repositoryAttempt is what the steps of one attempt share.
type repositoryAttempt struct {
	opened    *backup.Repo   // its repository, once its steps have opened that as it is now
	update    *standbyUpdate // set if it updates a standby
	bandwidth copier.Limit   // its share of its repository's limit
}

func attemptOf(r *admin.TaskRun) *repositoryAttempt { return admin.Local[repositoryAttempt](r) }
