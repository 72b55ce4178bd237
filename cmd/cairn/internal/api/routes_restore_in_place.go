// This file defines the restores into existing volumes and VMs.

package api

import (
	"context"
	"net/http"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

type restoreInto struct {
	inRepository
	Backup string `json:"backup" doc:"VOLUME@ID, or VOLUME for its latest backup"`
	Into   string `json:"into" doc:"detached volume to overwrite"`
}

type restoreVMInto struct {
	inRepository
	Backup  string   `json:"backup" doc:"VM@ID, or VM for its latest backup"`
	Into    string   `json:"into" doc:"stopped VM to overwrite"`
	Without []string `json:"without,omitempty" doc:"volumes to leave as they are"`
}

var inPlaceOps = []op{
	mutate(http.MethodPost, "/repositories/{name}/restore-in-place", "restoreInPlace", "Restore a backup into an existing volume", startsTask("restore-in-place"),
		func(in restoreInto) []string { return in.line("restore", in.Backup, "--into", in.Into) },
		func(ctx context.Context, s *admin.Session, in restoreInto) (admin.RestoredInPlace, error) {
			repo, err := in.ref(s)
			if err != nil {
				return admin.RestoredInPlace{}, err
			}
			return repo.RestoreInto(ctx, admin.RestoreInPlace{Backup: in.Backup, Into: in.Into})
		}),
	mutate(http.MethodPost, "/repositories/{name}/vm-restore-in-place", "restoreVMInPlace", "Restore a backup into an existing VM", startsTask("restore-in-place"),
		func(in restoreVMInto) []string {
			line := appendIf([]string{"vm", "restore", in.Name, in.Backup, "--into", in.Into}, in.AsOf != "", "--as-of", in.AsOf)
			return appendIf(line, len(in.Without) > 0, "--without", strings.Join(in.Without, ","))
		},
		func(ctx context.Context, s *admin.Session, in restoreVMInto) (admin.RestoredInPlace, error) {
			repo, err := in.ref(s)
			if err != nil {
				return admin.RestoredInPlace{}, err
			}
			return repo.RestoreVMInto(ctx, admin.RestoreInPlace{Backup: in.Backup, Into: in.Into, Without: in.Without})
		}),
}
