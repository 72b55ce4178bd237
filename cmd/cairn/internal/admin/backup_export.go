package admin

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Export writes the backup VOLUME@ID, or the newest backup of VOLUME, to a new raw image file. The
// file gets its final name only when it is complete.
func (r RepoRef) Export(ctx context.Context, name, path string) error {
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
	if err = f.Truncate(int64(b.SizeBytes)); err == nil {
		err = r.ask(ctx, "export", backupQuery{Name: b.Name()}, f, new(bool))
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = renameNoReplace(part, path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(part))
	}
	return linux.SyncName(path)
}

func exportBackup(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	x, err := c.find(ctx, q)
	if err == nil {
		err = c.checkMayTouch(x.Name())
	}
	if err != nil {
		return nil, err
	}
	total, _ := c.repo.DataBytes(ctx, x, 0)
	bar := c.Progress("writing "+x.Name(), total)
	err = c.repo.Restore(ctx, x, nil, c.data, bar.Add)
	bar.Finish(err)
	return true, err
}
