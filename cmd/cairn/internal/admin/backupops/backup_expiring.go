// This file keeps the retention from failing a restore whose backup is chosen, but not pinned yet.

package backupops

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// waitingRestore returns a task that is to restore a backup with an ID and may not have pinned it, or nil.
// The backups of a VM's disks have the ID of the VM's.
func (s BackupService) waitingRestore(ctx context.Context, repository, id string) (*pb.Task, error) {
	return admin.Tasks(s.Session).Unfinished(ctx, func(t *pb.Task) bool {
		var args struct{ Backup string }
		if !slices.Contains([]string{"restore", "vm-restore", inPlaceKind}, t.Kind) || json.Unmarshal(t.Arguments, &args) != nil {
			return false
		}
		_, wanted := ids.ParseName(args.Backup)
		return wanted == id && t.Scope.GetRepository() == repository && t.GetProgress().GetStep() == ""
	})
}

// chooseAgain reports whether an operation on the latest backup, which was asked for as a bare name, has ended with
// err because a newer one has replaced the chosen one. The caller then starts over with r, which allows that once.
func (r *RepoRef) chooseAgain(ctx context.Context, asked, chosen string, err error) bool {
	if r.choseAgain || ids.IsSnapshot(asked) || status.Of(err) != status.NotFound {
		return false
	}
	if _, err := r.Show(ctx, chosen); status.Of(err) != status.NotFound {
		return false
	}
	volume, id := ids.ParseName(chosen)
	newest, err := r.Show(ctx, volume)
	if r.choseAgain = err == nil && (backup.Damaged{ID: newest.ID}).MayBeNewer(id); r.choseAgain {
		r.Say("backup %s has expired meanwhile, so the newer one is used", ids.SnapshotName(asked, id))
	}
	return r.choseAgain
}
