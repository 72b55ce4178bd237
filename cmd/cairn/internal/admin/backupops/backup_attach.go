// This file serves a backup over NBD.

package backupops

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/readonly"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// AttachedBackup is the JSON form of a backup that is being served.
type AttachedBackup struct {
	Backup    string `json:"backup"`
	SizeBytes uint64 `json:"sizeBytes"`
	URI       string `json:"uri"`
}

// backupLayout says where a backup has data.
type backupLayout struct {
	Bytes  uint64
	Chunks []uint32 // in ascending order
}

// shownReadErrors limits the messages of one Attach.
const shownReadErrors = 20

// Attach serves the backup VOLUME@ID, or the newest backup of VOLUME, read-only on a Unix socket until
// ctx ends. If socket is "", it chooses one. It returns an error if any read has failed. Only with
// salvage does it serve a backup that a drill has found wrong.
func (r RepoRef) Attach(ctx context.Context, name, socket string, salvage bool, ready func(AttachedBackup) error) error {
	b, err := r.choose(ctx, name)
	if err != nil {
		return err
	}
	var failures atomic.Int64
	serve := func(ctx context.Context, l backupLayout, data io.ReaderAt) error {
		image := readonly.Image{Data: data, Bytes: l.Bytes, ChunkBytes: backup.ChunkBytes, Chunks: l.Chunks, Failed: func(err error) {
			if ctx.Err() == nil && failures.Add(1) <= shownReadErrors {
				r.Say("a read has failed: %s", status.Plain(err))
			}
		}}
		return readonly.Serve(ctx, image, socket, func(uri string) error { return ready(AttachedBackup{b.Name(), l.Bytes, uri}) })
	}
	if q := (backupQuery{Name: b.Name(), Salvage: salvage}); r.Repo == nil {
		err = r.withRemoteReader(ctx, q, serve)
	} else {
		err = (&repoCall{Session: r.Session, repo: r.Repo, name: r.String()}).withReader(ctx, q, serve)
	}
	if n := int(failures.Load()); n > 0 {
		return cmp.Or(err, status.Errorf(status.IO, "%s of backup %s failed, so your copies may be incomplete: check the backup with `cairn backup verify`", units.Count(n, "read"), b.Name()))
	}
	return err
}

// readerFunc uses a backup, at most until ctx ends.
type readerFunc func(ctx context.Context, l backupLayout, data io.ReaderAt) error

// withReader pins a backup while use runs.
func (c *repoCall) withReader(ctx context.Context, q backupQuery, use readerFunc) error {
	x, err := c.find(ctx, q)
	if err == nil {
		err = c.checkMayTouch(x.Name())
	}
	if err == nil && !q.Salvage {
		err = x.CheckNotWrong()
	}
	if err != nil {
		return err
	}
	if x.Damage != "" {
		c.Say("warning: backup %s is damaged, so some reads may fail: %s", x.Name(), x.Damage)
	}
	defer c.repo.Hold(ctx, x)()
	return use(ctx, backupLayout{x.SizeBytes, slices.Sorted(maps.Keys(x.Chunks))}, recordingReader{ctx, c.repo.NewReader(ctx, x)})
}

// recordingReader records the damage that it meets.
type recordingReader struct {
	ctx  context.Context
	from *backup.Reader
}

func (r recordingReader) ReadAt(p []byte, off int64) (int, error) {
	n, err := r.from.ReadAt(p, off)
	if status.Of(err) == status.Corrupt {
		if failed := r.from.RecordDamage(r.ctx); failed != nil {
			err = status.Errorf(status.Corrupt, "%v; the damage could not be recorded: %v", err, failed)
		}
	}
	return n, err
}
