package backup

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Renamed finds the backups of a volume that are stored under one of its former names. ids lists
// the backups whose snapshots the volume still has.
func (r *Repo) Renamed(ctx context.Context, volume uint64, name string, ids []string) (complete, running []*Index, err error) {
	l, err := r.scan(ctx, "", func(f indexFile) bool { return f.volume != name && slices.Contains(ids, f.id) })
	other := func(x *Index) bool { return x.VolumeID != volume }
	return slices.DeleteFunc(l.Complete, other), slices.DeleteFunc(l.Running, other), err
}

// Adopt moves an interrupted backup to its volume's current name.
func (r *Repo) Adopt(ctx context.Context, x *Index, name string) error {
	old := *x
	x.Volume = name
	if err := r.Begin(ctx, x); err != nil {
		return err
	}
	if old.packed() && old.hasProgress() {
		if err := r.newBackupRun(x, nil, nil, nil, func(int64) {}).takeOver(ctx, old.file(stateRunning), &old); err != nil && status.Of(err) != status.Corrupt {
			return err
		}
		if err := r.putIndex(ctx, stateRunning, x); err != nil {
			return err
		}
	}
	return r.Drop(ctx, &old)
}
