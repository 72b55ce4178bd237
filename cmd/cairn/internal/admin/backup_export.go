package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Export writes the backup VOLUME@ID, or the newest backup of VOLUME, to a new raw image file. The
// file gets its final name only when it is complete. With salvage, it may lack the ranges that the error is about.
func (r RepoRef) Export(ctx context.Context, name, path string, salvage bool) error {
	if path == "-" { // standard output, to `volume export`
		return status.Errorf(status.Invalid, "a backup cannot be exported to standard output: specify a new file")
	}
	b, err := r.choose(ctx, name)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil {
		return status.Errorf(status.Exists, "%s already exists: choose a new file name", path)
	}
	part := path + partSuffix
	f, err := os.OpenFile(part, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, os.ErrExist) {
		return status.Errorf(status.Exists, "%s already exists: another command is writing it, or was killed; in that case, remove the file", part)
	}
	if err != nil {
		return fmt.Errorf("cannot create the image: %w", err)
	}
	var lost losses
	if err = f.Truncate(int64(b.SizeBytes)); err == nil && salvage {
		err = r.ask(ctx, "salvage", backupQuery{Name: b.Name()}, f, &lost.ranges)
	} else if err == nil {
		err = r.ask(ctx, "export", backupQuery{Name: b.Name()}, f, new(bool))
	}
	if status.Of(err) == status.Corrupt || len(lost.ranges) > 0 {
		r.updateCluster(ctx, surveyRequest{Damaged: true}, nil)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = renameNoReplace(part, path)
	}
	if err != nil {
		return errors.Join(adviseSalvage(err), os.Remove(part))
	}
	return cmp.Or(linux.SyncName(path), lost.report(r.Say, path))
}

func exportBackup(ctx context.Context, c *repoCall) (any, error) { return true, c.export(ctx, nil) }

func salvageBackup(ctx context.Context, c *repoCall) (any, error) {
	var lost losses
	err := c.export(ctx, &lost)
	return lost.ranges, err
}

// export stops at the first damage if lost is nil.
func (c *repoCall) export(ctx context.Context, lost *losses) error {
	q, err := c.query()
	if err != nil {
		return err
	}
	x, err := c.find(ctx, q)
	if err == nil {
		err = c.checkMayTouch(x.Name())
	}
	if err != nil {
		return err
	}
	total, _ := c.repo.DataBytes(ctx, x, 0)
	bar := c.Progress("writing "+x.Name(), total)
	o := backup.RestoreOptions{To: c.data, Step: bar.Add}
	if lost != nil {
		o.Lost = lost.of(x)
	}
	err = c.repo.RestoreWith(ctx, x, o)
	bar.Finish(err)
	return err
}
