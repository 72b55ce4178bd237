// This file defines the operations on the backups of whole VMs in registered repositories.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/meta/state"
)

type vmBackupsIn struct {
	backupops.InRepository
	ofVM
}

type restoreVMFrom struct {
	backupops.InRepository
	backupops.RestoreNewVM
}

var vmBackupOps = []op{
	get("/repositories/{name}/vm-backups", "vmBackups", "List the backups of all VMs or of one", listRepository,
		withFlags[vmBackupsIn]("vm backup ls {Repository} {VM} -o json"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in vmBackupsIn) ([]backupops.VMBackup, error) {
			return repo.VMBackups(ctx, in.VM)
		})),
	mutate(http.MethodPost, "/repositories/{name}/vm-backups", "backUpVM", "Back up a VM's definition and all its volumes", startsTask("vm-backup"),
		withFlags[backupops.BackUpVM]("vm backup create {VM} {Repository}"),
		func(ctx context.Context, s *admin.Session, in backupops.BackUpVM) (backupops.VMBackup, error) {
			if err := state.CheckName("repository", in.Repository); err != nil {
				return backupops.VMBackup{}, err
			}
			return backupops.VMBackups(s).BackUp(ctx, in, nil)
		}),
	mutate(http.MethodDelete, "/repositories/{name}/vm-backups/{backup}", "removeVMBackup", "Delete a backup of a VM, with those of its volumes", useRepository,
		withFlags[removeBackup]("vm backup rm {Name} {Backup}"),
		func(ctx context.Context, s *admin.Session, in removeBackup) (none, error) {
			return none{}, backupops.RepoRef{Session: s, Name: in.Name}.RemoveVMBackups(ctx, []string{in.Backup}, in.RemoveBackups)
		}),
	mutate(http.MethodPost, "/repositories/{name}/vm-restore", "restoreVM", "Restore a backup to a new, stopped VM", startsTask("vm-restore"),
		withFlags[restoreVMFrom]("vm restore {Repository} {Backup} {Name}"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in restoreVMFrom) (*vmops.VM, error) {
			vm, err := repo.RestoreVM(ctx, in.RestoreNewVM)
			if err != nil {
				return nil, err
			}
			return new(vmops.VMs(repo.Session).View(ctx, vm)), nil
		})),
}
