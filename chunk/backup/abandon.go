// This file ends what killed sweeps, lost clusters and lost backups have left in a repository. Only an
// administrator can know that they will not return.

package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Abandoned is the result of Abandon.
type Abandoned struct{ Sweeps, Pins, Backups int }

// Abandon declares that no sweep is running, and that no task outside the given cluster is restoring
// a deleted backup. It removes the pins of such tasks, and lets a sweep remove the lists of unfinished
// sweeps a week later. Backups respect the lists until then, so a sweep that is running after all does
// no harm if it ends within that week. Abandon also gives up the backups of which only packs are left.
func (r *Repo) Abandon(ctx context.Context, cluster string) (done Abandoned, err error) {
	sweeps, err := r.sweeps(ctx)
	if err != nil {
		return done, err
	}
	for _, name := range slices.Sorted(maps.Keys(sweeps)) {
		if f := sweeps[name]; f.finished == "" && f.abandoned == "" {
			if err := r.putEmpty(ctx, fmt.Sprintf("%s%s.abandoned-%d", condemnedDir, name, max(0, r.now().Unix()))); err != nil {
				return done, err
			}
			done.Sweeps++
		}
	}
	if done.Pins, err = r.abandonPins(ctx, cluster); err == nil {
		done.Backups, err = r.abandonOrphans(ctx)
	}
	return done, err
}

// abandonPins leaves the pins of backups that still exist, because they cost no space.
func (r *Repo) abandonPins(ctx context.Context, cluster string) (removed int, err error) {
	paths, err := r.names(ctx, "locks/", pinPath.MatchString)
	if err != nil {
		return 0, err
	}
	for _, path := range paths {
		p, _, err := r.getPin(ctx, path)
		if kind := status.Of(err); kind == status.NotFound || kind == status.Corrupt {
			continue
		}
		if err == nil && p.Task != nil && p.Task.Cluster != cluster {
			if _, err = r.completeFile(ctx, p.Index.Volume, p.Index.ID); status.Of(err) == status.NotFound {
				if err = r.remove(ctx, path); err == nil {
					removed++
				}
			}
		}
		if err != nil {
			return removed, err
		}
	}
	return removed, nil
}

// removeAbandoned removes the list of a sweep that was abandoned a week ago. If the sweep has finished
// since, its list stays for a week from then.
func (r *Repo) removeAbandoned(ctx context.Context, sweep string, f sweepFiles) (err error) {
	if f.abandoned == "" || r.now().Sub(time.Unix(f.abandonedAt, 0)) <= keepCondemned {
		return nil
	}
	if f.finished == "" {
		err = r.remove(ctx, condemnedDir+sweep)
	}
	if err == nil {
		err = r.remove(ctx, f.abandoned)
	}
	if errors.Is(err, ErrLocked) {
		return nil
	}
	return err
}
