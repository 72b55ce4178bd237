// This file defines the operations on the backups of whole VMs in registered repositories.

package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
)

type vmBackupsIn struct {
	inRepository
	ofVM
}

type backUpVMTo struct {
	named
	VM   string `json:"vm" doc:"VM to back up"`
	Full bool   `json:"full,omitempty" doc:"read the whole volumes, not only the changes"`

	Without []string `json:"without,omitempty" doc:"data disks to leave out; a restore creates them empty"`
}

type removeVMBackup struct {
	named
	Force  bool   `json:"-" query:"force" doc:"also if a policy keeps it, unless it is the newest good one; needs the admin role"`
	Backup string `json:"-" path:"backup" doc:"VM@ID"`
}

type restoreVMFrom struct {
	inRepository
	vmCopy
	reinstatement
	Backup   string `json:"backup" doc:"VM@ID, or VM for its latest backup"`
	New      string `json:"name,omitempty" doc:"name of the new VM; default: the original's"`
	Replicas uint32 `json:"replicas,omitempty" doc:"of each volume; default: as many as the original had"`
	Key      string `json:"encryptedWith,omitempty" doc:"encrypt the volumes; the name of the key that wraps their keys. Default: the originals' keys"`
	Plain    bool   `json:"unencrypted,omitempty" doc:"do not encrypt the volumes, although the originals were"`
	Salvage  bool   `json:"salvage,omitempty" doc:"write zeros for what is missing or damaged; the request then fails, but the VM stays"`
}

var vmBackupOps = []op{
	get("/repositories/{name}/vm-backups", "vmBackups", "List the backups of all VMs or of one", listRepository,
		func(in vmBackupsIn) []string {
			line := appendIf([]string{"vm", "backup", "ls", in.Name}, in.VM != "", in.VM)
			return append(appendIf(line, in.AsOf != "", "--as-of", in.AsOf), "-o", "json")
		},
		func(ctx context.Context, s *admin.Session, in vmBackupsIn) ([]admin.VMBackup, error) {
			repo, err := in.ref(s)
			if err != nil {
				return nil, err
			}
			return repo.VMBackups(ctx, in.VM)
		}),
	mutate(http.MethodPost, "/repositories/{name}/vm-backups", "backUpVM", "Back up a VM's definition and all its volumes", startsTask("vm-backup"),
		func(in backUpVMTo) []string {
			line := appendIf([]string{"vm", "backup", "create", in.VM, in.Name}, in.Full, "--full")
			return appendIf(line, len(in.Without) > 0, "--without", strings.Join(in.Without, ","))
		},
		func(ctx context.Context, s *admin.Session, in backUpVMTo) (admin.VMBackup, error) {
			if err := state.CheckName("repository", in.Name); err != nil {
				return admin.VMBackup{}, err
			}
			return s.VMs().BackUp(ctx, admin.BackUpVM{VM: in.VM, Full: in.Full, Without: in.Without}, in.Name, nil)
		}),
	mutate(http.MethodDelete, "/repositories/{name}/vm-backups/{backup}", "removeVMBackup", "Delete a backup of a VM, with those of its volumes", useRepository,
		func(in removeVMBackup) []string {
			return appendIf([]string{"vm", "backup", "rm", in.Name, in.Backup}, in.Force, "--force")
		},
		func(ctx context.Context, s *admin.Session, in removeVMBackup) (none, error) {
			return none{}, admin.RepoRef{Session: s, Name: in.Name}.RemoveVMBackups(ctx, []string{in.Backup}, admin.RemoveBackups{Force: in.Force})
		}),
	mutate(http.MethodPost, "/repositories/{name}/vm-restore", "restoreVM", "Restore a backup to a new, stopped VM", startsTask("vm-restore"), restoreVMFrom.command, restoreVM),
}

func (in restoreVMFrom) command() []string {
	line := appendIf([]string{"vm", "restore", in.Name, in.Backup}, in.New != "", in.New)
	line = appendIf(in.vmCopy.flags(in.reinstatement.flags(line...)...), in.Replicas != 0, "--replicas", fmt.Sprint(in.Replicas))
	line = appendIf(line, in.Salvage, "--salvage")
	return appendIf(appendIf(appendIf(line, in.Key != "", "--encrypt="+in.Key), in.Plain, "--no-encrypt"), in.AsOf != "", "--as-of", in.AsOf)
}

func restoreVM(ctx context.Context, s *admin.Session, in restoreVMFrom) (*admin.VM, error) {
	repo, err := in.ref(s)
	if err != nil {
		return nil, err
	}
	r := admin.RestoreVM{Hostname: in.Hostname, NoNICs: in.NoNICs, NewAddresses: in.NewAddresses, Without: in.Without,
		RestoreBackup: admin.RestoreBackup{Backup: in.Backup, Name: in.New, Replicas: in.Replicas, Tenant: in.Tenant, Key: in.Key, Unencrypted: in.Plain, Salvage: in.Salvage}}
	if r.NICs, err = admin.ParseNICs(in.NICs); err != nil {
		return nil, err
	}
	vm, err := repo.RestoreVM(ctx, r)
	return viewVM(ctx, s, vm, err)
}
