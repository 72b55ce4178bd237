// This file lists the kinds of tasks.

package admin

import (
	"context"

	"github.com/cairnstore/cairn/meta/policy"
)

// taskFunc runs the steps of a task, starting where run says, and returns a result that can be
// encoded as JSON. It may be stopped at any point and called again on another host, so each step
// must be repeatable. It need not clean up after an error: when a task fails or is cancelled, the
// metadata service removes what the task owns.
type taskFunc func(ctx context.Context, run *TaskRun) (result any, err error)

// taskKinds returns the function for each kind of task. The names, the arguments, the steps and the
// cursors are stored in the metadata, so later versions must keep understanding them.
func taskKinds() map[string]taskFunc {
	return map[string]taskFunc{
		"backup":     runBackup,
		"drill":      runDrill,
		"flatten":    runFlatten,
		"import":     runImport,
		inPlaceKind:  runRestoreInPlace,
		"protect":    runPolicy,
		"rekey":      runRekey,
		"restore":    runRestore,
		replaceKind:  runStoreReplace,
		surveyKind:   runSurvey,
		"sweep":      runSweep,
		"verify":     runVerify,
		"vm-backup":  runVMBackup,
		"vm-restore": runVMRestore,

		partialBackupKind: runVMBackup,
		policy.DemoteKind: runDemote,
		policy.ExpireKind: runStandbyExpire,
		policy.RetireKind: runRetire,
		policy.ScanKind:   runStandbyScan,
		policy.UpdateKind: runStandbyUpdate,
	}
}
