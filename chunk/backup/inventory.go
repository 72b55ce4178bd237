// This file records which backups without an order exist, so that a sweep can tell when one is missing.

package backup

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// inventoryName is the file that lists the backups without an order, as Abandon has found them.
//
// Such a backup has no receipt. If an earlier release has made it, it may have no pack of its own either, and
// then nothing shows that its index is missing. So data without an order is freed only while there is an
// inventory, and each backup in it exists or has a record of its deletion. It is one file with a checksum, so that
// losing any part of it keeps data.
const inventoryName = "inventory"

type inventory struct {
	Tags []string `json:"tags"` // sorted
}

// has reports whether the backup with a tag is listed. inv may be nil.
func (inv *inventory) has(tag string) (listed bool) {
	if inv != nil {
		_, listed = slices.BinarySearch(inv.Tags, tag)
	}
	return listed
}

// getInventory returns nil if the repository has no intact inventory.
func (r *Repo) getInventory(ctx context.Context) (*inventory, error) {
	inv := &inventory{}
	err := r.read(ctx, inventoryName, func(raw []byte) error { return r.decodeJSON(inventoryName, raw, inv) })
	switch kind := status.Of(err); {
	case kind == status.NotFound, kind == status.Corrupt:
		return nil, nil
	case err != nil:
		return nil, err
	case slices.ContainsFunc(inv.Tags, func(tag string) bool { return !isTag(tag) }):
		return nil, nil
	}
	return inv, nil
}

// HasInventory reports whether Abandon has let sweeps free the data of backups without an order.
func (r *Repo) HasInventory(ctx context.Context) (bool, error) {
	inv, err := r.getInventory(ctx)
	return inv != nil, err
}

// newInventory lists the present backups that have no order, or whose order cannot be read.
func (r *Repo) newInventory(ctx context.Context) (*inventory, error) {
	l, err := r.Summaries(ctx, "", nil)
	inv := &inventory{}
	for _, x := range l.all() {
		if x.Order == 0 {
			inv.Tags = append(inv.Tags, r.backupTag(x))
		}
	}
	for _, d := range l.Damaged {
		inv.Tags = append(inv.Tags, r.tagOf(indexFile{volume: d.Volume, id: d.ID}))
	}
	slices.Sort(inv.Tags)
	return inv, err
}

// overlooks reports whether x could vanish unnoticed, because an earlier release has made it since the inventory
// was taken.
func (r *Repo) overlooks(inv *inventory, x *Index) bool {
	return x.Order == 0 && x.Left == nil && len(x.Chunks) > 0 && !inv.has(r.backupTag(x)) && !r.ownsPack(x)
}

// checkNoneDoubtful fails if a backup without an order may be missing.
func (r *Repo) checkNoneDoubtful(ctx context.Context) error {
	inv, err := r.getInventory(ctx)
	if err != nil {
		return err
	}
	var doubts []string
	if inv == nil {
		doubts, err = r.names(ctx, dataDir, isUnordered)
	} else if doubts, err = r.orphans(ctx, "", inv.Tags, func(string) {}); err == nil && len(doubts) == 0 {
		doubts, err = r.lostPacks(ctx, "", func(pack string) bool { return !isOrdered(pack) })
	}
	if err != nil || len(doubts) == 0 {
		return err
	}
	return status.Errorf(status.Conflict, "%s has data from before release 1.3, and cannot show that none of those backups is missing: check that it is mounted and "+
		"complete, and run `cairn repo sweep %s --abandon` first", r.b, ids.ShellWord(r.b.String()))
}

// isUnordered reports whether a path is a loose object, or a pack of a backup without an order.
func isUnordered(path string) bool {
	pack := packAt(path)
	return pack != "" && !isOrdered(pack) || isLoose(path)
}
