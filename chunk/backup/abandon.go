// This file ends what lost clusters and lost backups have left in a repository. Only an
// administrator can know that they will not return.

package backup

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Abandoned is the result of Abandon.
type Abandoned struct{ Pins, Backups int }

// Abandon declares that the repository is complete, that no earlier release writes to it, and that no task outside
// the given cluster is restoring a deleted backup. It removes the pins of such tasks, gives up the backups that
// have neither an index nor a receipt, and takes the inventory.
func (r *Repo) Abandon(ctx context.Context, cluster string) (done Abandoned, err error) {
	if done.Pins, err = r.abandonPins(ctx, cluster); err == nil {
		done.Backups, err = r.abandonLost(ctx)
	}
	return done, err
}

// abandonPins leaves the pins of backups that still exist, because they cost no space.
func (r *Repo) abandonPins(ctx context.Context, cluster string) (removed int, err error) {
	paths, err := r.names(ctx, "locks/", pinPath().MatchString)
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

// abandonLost records the lost backups as deleted, and returns their number. Then it writes a new inventory.
// Storage that is too full for that loses the unused data at once.
func (r *Repo) abandonLost(ctx context.Context) (int, error) {
	tags, err := r.lostTags(ctx)
	if err != nil {
		return 0, err
	}
	inv, err := r.newInventory(ctx)
	if err != nil {
		return 0, err
	}
	record := func() error {
		for _, tag := range tags {
			if err := r.putEmpty(ctx, deletedDir+tag); err != nil {
				return err
			}
		}
		return r.putJSON(ctx, inventoryName, inv, 0)
	}
	if err = record(); isFull(err) {
		if _, err = r.sweep(ctx, SweepOptions{deleted: tags, inventory: inv}); err == nil {
			err = record()
		}
	}
	return len(tags), err
}

// lostTags returns the sorted tags of the backups that only their packs or the inventory name.
func (r *Repo) lostTags(ctx context.Context) (tags []string, err error) {
	inv, err := r.getInventory(ctx)
	if inv != nil {
		tags, err = r.orphans(ctx, "", inv.Tags, func(string) {})
	}
	if err != nil {
		return nil, err
	}
	packs, err := r.orphansOf(ctx, "", func(string) bool { return true })
	for _, name := range packs {
		tags = append(tags, name[:backupTagLength])
	}
	slices.Sort(tags)
	return slices.Compact(tags), err
}
