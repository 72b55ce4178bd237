package backupops

import (
	"context"
	"os"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/status"
)

// Export writes the backup VOLUME@ID, or the newest backup of VOLUME, to a new raw image file. The
// file gets its final name only when it is complete. With salvage, it may lack the ranges that the error is about.
func (r RepoRef) Export(ctx context.Context, name string, to volumeops.ExportImage, salvage bool) error {
	if to.Path == "-" { // standard output, to `volume export`
		return status.Errorf(status.Invalid, "a backup cannot be exported to standard output: specify a new file")
	}
	b, err := r.choose(ctx, name)
	if err == nil && b.Settings == nil {
		err = to.CheckUnrecorded(b.Name(), "")
	} else if err == nil && b.Settings.Key != "" {
		err = to.Refuse("the volume of backup "+b.Name(), "an exported image", "")
	}
	if err != nil {
		return err
	}
	var lost losses
	err = to.Write(func(f *os.File) (err error) {
		if err = f.Truncate(int64(b.SizeBytes)); err == nil && salvage {
			err = r.ask(ctx, "salvage", backupQuery{Name: b.Name()}, f, &lost.ranges)
		} else if err == nil {
			err = r.ask(ctx, "export", backupQuery{Name: b.Name()}, f, new(bool))
		}
		if status.Of(err) == status.Corrupt || len(lost.ranges) > 0 {
			r.updateCluster(ctx, surveyRequest{Damaged: true}, nil)
		}
		return adviseSalvage(err)
	})
	if r.chooseAgain(ctx, name, b.Name(), err) {
		return r.Export(ctx, name, to, salvage)
	}
	if err != nil {
		return err
	}
	return lost.report(r.Say, to.Path)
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
