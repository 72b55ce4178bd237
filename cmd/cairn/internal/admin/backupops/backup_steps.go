// This file has the steps of a backup of one or more volumes. A task keeps their cursor in the metadata,
// and a command finds it in the repository.

package backupops

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// backupArguments are the arguments of a task of the kind "backup".
type backupArguments struct {
	Volumes []uint64 `json:"volumes"`
	Full    bool     `json:"full,omitempty"`
	Rate    uint64   `json:"bytesPerSecond,omitempty"` // limit of the copy; 0 for none
}

// backupCursor is its cursor.
type backupCursor struct {
	ID     string `json:"id"`
	Copied int    `json:"copied"` // volumes whose backups are complete
}

// groupBackup backs up volumes from snapshots that are taken at the same instant.
type groupBackup struct {
	BackupService
	backupArguments
	steps *admin.TaskRun
	repo  *backup.Repo
	at    backupCursor
	begun bool // this command has written the entries
}

// snapshot takes the snapshots, unless an earlier attempt has. The backup's ID is committed first, so that
// they are found again.
func (g *groupBackup) snapshot(ctx context.Context) (err error) {
	var names []string
	owner := cmp.Or(g.steps.Owner(), BaseOwner(g.repo)) // nothing cleans up after a killed command but the next backup
	for _, id := range g.Volumes {
		v, err := g.Meta.Volume(ctx, volumeops.ByID(id))
		if err != nil {
			return err
		}
		if names = append(names, v.Name); volumeops.SnapshotNamed(v, backupSnapshot+g.at.ID).GetOwner() == owner {
			return g.steps.Commit(ctx, "copy", g.at)
		}
	}
	if err := g.repo.CheckTakesBackups(); err != nil { // before there is a snapshot to leave behind
		return err
	}
	if g.at.ID, err = unusedBackupID(ctx, g.repo, names...); err != nil {
		return Repositories(g.BackupService.Session).outsideCause(err)
	}
	if err := g.steps.Commit(ctx, "snapshot", g.at); err != nil {
		return err
	}
	_, err = volumeops.Snapshots(g.BackupService.Session).CreateOwned(ctx, backupSnapshot+g.at.ID, names, owner)
	if status.Of(err) == status.Exists { // another backup was started in the same millisecond
		return admin.Postpone(err)
	}
	if err != nil {
		return err
	}
	return g.steps.Commit(ctx, "copy", g.at)
}

func (g *groupBackup) part(i int) SnapshotBackup {
	return SnapshotBackup{Volume: g.Volumes[i], Snapshot: backupSnapshot + g.at.ID, ID: g.at.ID, Full: g.Full, begun: g.begun}
}

// copy completes the backups in order and passes each to done. Then it makes their snapshots the next bases.
func (g *groupBackup) copy(ctx context.Context, done func(*backup.Index)) ([]Backup, error) {
	repo := g.repo.Limited(g.Rate)
	for i := range g.InParts(len(g.Volumes), func(i int) int64 { return g.bytesToCopy(ctx, repo, g.part(i)) }) {
		if i < g.at.Copied {
			continue
		}
		x, err := g.copyFromAnyBase(ctx, repo, g.part(i))
		if err != nil {
			return nil, Repositories(g.BackupService.Session).outsideCause(err)
		}
		done(x)
		g.sayCopied(repo, x)
		g.at.Copied++
		if err := g.steps.Commit(ctx, "copy", g.at); err != nil {
			return nil, err
		}
	}
	return g.keepBases(ctx, repo, g.Volumes, g.at.ID)
}

func (s BackupService) sayCopied(repo *backup.Repo, x *backup.Index) {
	how := "encrypted"
	if !repo.Encrypted() {
		how = "not encrypted"
	}
	s.Say("%s read, %s written, %s", ids.FormatSize(x.Read), ids.FormatSize(x.Written), how)
}

// keepBases reads back the volumes' backups with this ID, and makes their snapshots the next bases.
func (s BackupService) keepBases(ctx context.Context, repo *backup.Repo, volumes []uint64, id string) (made []Backup, err error) {
	for _, volume := range volumes {
		v, err := s.Meta.Volume(ctx, volumeops.ByID(volume))
		if err != nil {
			return nil, err
		}
		o, err := s.backupSourceOf(ctx, repo, v, id)
		if err != nil {
			return nil, Repositories(s.Session).outsideCause(err)
		}
		x := withID(o.Complete, id)
		if x == nil {
			return nil, status.Errorf(status.NotFound, "backup %s of volume %s was deleted from %s as soon as it was complete: run the backup again", id, v.Name, repo)
		}
		if err := s.replaceBases(ctx, repo, o, x); err != nil {
			return nil, err
		}
		made = append(made, ViewBackup(x, true))
	}
	return made, nil
}
