// This file keeps an upgrade from stopping the backups to a registered repository of an old format.

package clusterops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// checkRepositories fails if a repository that the cluster writes to takes no backups of this release. A host
// of 1.2.0 cannot tell the format, so the check is repeated after each machine until one can.
func (u *upgrader) checkRepositories(ctx context.Context) error {
	if u.Rollback {
		return nil
	}
	first := u.unchecked == nil
	if first {
		all, err := backupops.Repositories(u.Session).List(ctx)
		if err != nil {
			return err
		}
		u.unchecked = append([]backupops.Repository{}, slices.DeleteFunc(all, func(r backupops.Repository) bool { return r.ReadOnly })...)
	}
	var old []string
	u.unchecked = slices.DeleteFunc(u.unchecked, func(r backupops.Repository) bool {
		switch format, err := u.formatOf(ctx, r); {
		case status.Of(err) == status.Unsupported:
			if first {
				u.Say("the format of repository %s is checked once one of its hosts is upgraded; if it is older than release 1.2.0, run `cairn repo upgrade %[1]s` first", r.Name)
			}
			return false
		case err != nil:
			u.Say("warning: cannot check the format of repository %s (%v): if it is older than release 1.2.0, run `cairn repo upgrade %[1]s`", r.Name, err)
		case format < backup.CurrentFormat:
			old = append(old, r.Name)
		}
		return true
	})
	if len(old) > 0 {
		return status.Errorf(status.Conflict, "this release makes no backups to repositories of an old format (%s): run `cairn repo upgrade NAME` for each first",
			units.Some(old))
	}
	return nil
}

// formatOf looks at a repository itself if this machine has its directory, and otherwise asks its hosts.
func (u *upgrader) formatOf(ctx context.Context, r backupops.Repository) (format int, err error) {
	if !backupops.IsS3(r.URL) {
		if dir, err := backup.OpenDir(r.URL, false); err == nil {
			if format, id, err := backup.FormatOf(ctx, dir); err == nil && id == r.ID {
				return format, nil
			}
		}
	}
	err = backupops.RepoRef{Session: u.Session, Name: r.Name}.Ask(ctx, "format", nil, &format)
	return format, err
}
