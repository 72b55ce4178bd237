// This file defines the restores into existing volumes and VMs.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
)

type restoreInto struct {
	backupops.InRepository
	backupops.RestoreIntoVolume
}

type restoreVMInto struct {
	backupops.InRepository
	backupops.RestoreInPlace
}

var inPlaceOps = []op{
	mutate(http.MethodPost, "/repositories/{name}/restore-in-place", "restoreInPlace", "Restore a backup into an existing volume", startsTask("restore-in-place"),
		withFlags[restoreInto]("backup restore {Repository} {Backup} --into {Into}"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in restoreInto) (backupops.RestoredInPlace, error) {
			return repo.RestoreInto(ctx, in.RestoreIntoVolume)
		})),
	mutate(http.MethodPost, "/repositories/{name}/vm-restore-in-place", "restoreVMInPlace", "Restore a backup into an existing VM", startsTask("restore-in-place"),
		withFlags[restoreVMInto]("vm restore {Repository} {Backup} --into {Into}"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in restoreVMInto) (backupops.RestoredInPlace, error) {
			return repo.RestoreVMInto(ctx, in.RestoreInPlace)
		})),
}
