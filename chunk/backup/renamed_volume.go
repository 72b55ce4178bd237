package backup

import (
	"context"
	"slices"
)

// Renamed finds the backups of a volume that are stored under one of its former names. ids lists
// the backups whose snapshots the volume still has.
func (r *Repo) Renamed(ctx context.Context, volume uint64, name string, ids []string) (complete, running []*Index, err error) {
	all, err := r.indexFiles(ctx, "")
	var l Listing
	for _, files := range all {
		if err == nil && files[0].volume != name && slices.Contains(ids, files[0].id) {
			err = r.load(ctx, files, &l)
		}
	}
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
	return r.Drop(ctx, &old)
}
