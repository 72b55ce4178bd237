// This file makes an existing volume equal to a backup, by copying only what differs.

package backupops

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// overwrite makes the volume v, which the task owns, equal to x. An earlier attempt has done that
// below the offset from.
func (s BackupService) overwrite(ctx context.Context, repo *backup.Repo, x *backup.Index, v *pb.Volume, from uint64, save func(RestorePoint) error) error {
	if x.SizeBytes > v.SizeBytes {
		err := s.Do(ctx, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: volumeops.ByID(v.Id), SizeBytes: x.SizeBytes}}})
		if err != nil {
			return fmt.Errorf("cannot grow volume %s to the size of backup %s: %w", v.Name, x.Name(), err)
		}
	}
	known, err := s.knownBackup(ctx, repo, x, v)
	if err != nil {
		return err
	}
	ret, err := volumeops.Volumes(s.Session).WriteVolume(ctx, v.Id, v.Name, func(dev *copier.Target) error {
		o := &overwriter{s: s, repo: repo, x: x, v: v, dev: dev, from: from, save: save}
		if err := o.copy(ctx, known); err != nil {
			return err
		}
		return o.finish(ctx)
	})
	ret()
	return volumeops.FullPool(v.Name, v.Tenant, err)
}

// knownBackup returns a backup that equals a snapshot of v: x itself, or the newest of v. If it
// returns nil, all data of v has to be read.
func (s BackupService) knownBackup(ctx context.Context, repo *backup.Repo, x *backup.Index, v *pb.Volume) (*backup.Index, error) {
	if u := attemptOf(s.TaskRun).update; u != nil && (u.standby.Applied != nil || u.standby.Subject == nil) {
		return u.known(ctx, v), nil
	}
	cluster, err := s.clusterUUID(ctx)
	if err != nil {
		return nil, err
	}
	usable := func(x *backup.Index) bool {
		return x.ClusterUUID == cluster && x.Damage == "" && volumeops.IntactSnapshotOf(v, x) != nil
	}
	if usable(x) {
		return x, nil
	}
	if newest, err := repo.Find(ctx, v.Name); err == nil && usable(newest) { // the restore does not depend on it
		return newest, nil
	}
	return nil, nil
}

// overwriter writes the backup x to the open volume v.
type overwriter struct {
	s    BackupService
	repo *backup.Repo
	x    *backup.Index
	v    *pb.Volume
	dev  *copier.Target
	from uint64
	save func(RestorePoint) error

	written atomic.Uint64
}

// copy writes the differences. known may be nil.
func (o *overwriter) copy(ctx context.Context, known *backup.Index) error {
	if err := o.flush(); err != nil { // earlier writes must be durable before they are trusted
		return err
	}
	req, changed := &pb.DiffRequest{Volume: o.v.Name}, backup.Dirty{}
	if known != nil {
		req.From = known.Snapshot
	}
	err := volumeops.Volumes(o.s.Session).Diff(ctx, req, func(r *pb.Range) error {
		if o.s.TaskRun.Heartbeat(); (known != nil || !r.Zero) && r.Offset < o.x.SizeBytes {
			changed.Add(r.Offset, min(r.Length, o.x.SizeBytes-r.Offset))
		}
		return nil
	})
	if err != nil {
		return err
	}
	bar := o.s.Progress("restoring "+o.x.Name(), o.x.Bytes())
	defer bar.Finish(admin.ErrNoSummary)
	return o.repo.RestoreWith(ctx, o.x, backup.RestoreOptions{To: o, There: o, Zero: o.zero, Known: known, Changed: changed, From: o.from, Step: bar.Add,
		Reached: func(offset uint64) error {
			if err := o.flush(); err != nil {
				return err
			}
			return o.save(RestorePoint{Volume: o.v.Id, Offset: offset})
		}})
}

// finish clears the volume beyond the end of the backup, and flushes.
func (o *overwriter) finish(ctx context.Context) error {
	if end := o.x.SizeBytes; o.v.SizeBytes > end {
		o.s.Say("volume %s keeps its size of %s, and holds zeros beyond the backup's %s", o.v.Name, ids.FormatSize(o.v.SizeBytes), ids.FormatSize(end))
		err := volumeops.Volumes(o.s.Session).Diff(ctx, &pb.DiffRequest{Volume: o.v.Name}, func(r *pb.Range) error {
			if begin := max(r.Offset, end); !r.Zero && r.Offset+r.Length > begin {
				return o.zero(begin, r.Offset+r.Length-begin)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	o.s.Say("copied %s of differences from %s to volume %s", ids.FormatSize(o.written.Load()), o.x.Name(), o.v.Name)
	return o.flush()
}

// ReadAt implements io.ReaderAt.
func (o *overwriter) ReadAt(p []byte, off int64) (int, error) {
	o.s.TaskRun.Heartbeat()
	return o.dev.ReadAt(p, off)
}

// NextData implements backup.Mapped.
func (o *overwriter) NextData(end int64) func(int64) int64 {
	o.s.TaskRun.Heartbeat()
	return mappedTarget{o.dev}.NextData(end)
}

// WriteAt implements io.WriterAt.
func (o *overwriter) WriteAt(p []byte, off int64) (int, error) {
	o.written.Add(uint64(len(p)))
	return volumeops.FailFastWriter{Dev: o.dev}.WriteAt(p, off)
}

func (o *overwriter) zero(off, n uint64) error {
	o.s.TaskRun.Heartbeat()
	return o.dev.Device.(zeroingDevice).WriteZeroes(off, n, 0)
}

// zeroingDevice and sparseDevice are the parts of an NBD client that copier.Device lacks.
type (
	zeroingDevice interface {
		WriteZeroes(off, n uint64, flags uint16) error
	}
	sparseDevice interface {
		BlockStatus(off, n uint64) ([]nbd.Extent, error)
	}
)

// mappedTarget lets a restore find the holes of its target.
type mappedTarget struct{ *copier.Target }

var _, _ backup.Mapped = mappedTarget{}, (*overwriter)(nil)

// NextData implements backup.Mapped.
func (t mappedTarget) NextData(end int64) func(int64) int64 {
	return volumeops.NextData(func(off, n uint64) []nbd.Extent {
		extents, _ := t.Device.(sparseDevice).BlockStatus(off, n) // the read that follows reports the error
		return extents
	}, end)
}

// flush fails after a reconnection, because the target checks only that data has survived it, and not
// that zeros have. The next attempt compares again from the cursor.
func (o *overwriter) flush() error {
	if err := o.dev.Flush(); err != nil || o.dev.Lost() == 0 {
		return err
	}
	return status.Errorf(status.Unavailable, "the connection to volume %s was lost, so the latest writes are checked again", o.v.Name)
}
