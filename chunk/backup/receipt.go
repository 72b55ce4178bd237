// This file tells a backup whose index is missing from one that was deleted.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// receiptDir has an empty file NAME/ID@ORDER for each complete backup that has an order. It is written after
// the index and removed before it, so a receipt without an index proves that the index is missing. Such a backup
// counts as damaged until its index returns, or it is deleted like any other.
const receiptDir = "receipts/"

// receipt is the name of such a file.
type receipt struct {
	volume, id string
	order      int64 // 0 if it is unknown
}

func (c receipt) path() string { return fmt.Sprintf("%s%s/%s@%d", receiptDir, c.volume, c.id, c.order) }

// rank returns the position of a backup among those of its name.
func (x *Index) rank() int64 { return cmp.Or(x.Order, x.CutUnixNs) }

// Follow gives x an order. It is the time of its snapshot, unless a wrong clock would put x before one
// of the earlier backups or after one of the later ones.
func (x *Index) Follow(earlier, later []*Index) {
	x.Order = max(x.CutUnixNs, 1)
	for _, y := range earlier {
		x.Order = max(x.Order, min(y.rank(), math.MaxInt64-1)+1)
	}
	for _, y := range later {
		x.Order = min(x.Order, max(y.rank(), 2)-1)
	}
}

// Expect records that the repository should have the complete backup VOLUME@ID.
func (r *Repo) Expect(ctx context.Context, name string) error {
	volume, id := ids.ParseName(name)
	return r.putEmpty(ctx, receipt{volume, id, 0}.path())
}

// putReceipt follows the index of a complete backup.
func (r *Repo) putReceipt(ctx context.Context, x *Index) error {
	if x.Order == 0 {
		return nil
	}
	return r.putEmpty(ctx, receipt{x.Volume, x.ID, x.Order}.path())
}

// receipts lists those of a volume, or of all volumes, by VOLUME@ID.
func (r *Repo) receipts(ctx context.Context, volume string) (map[string][]receipt, error) {
	if volume != "" {
		volume += "/"
	}
	all := map[string][]receipt{}
	return all, r.listNames(ctx, receiptDir+volume, func(path string) error {
		name, digits, _ := strings.Cut(path[len(receiptDir):], "@")
		f, ok := parseIndexFile(stateComplete.dir() + name)
		order, _ := strconv.ParseInt(digits, 10, 64)
		if c := (receipt{f.volume, f.id, order}); ok && c.path() == path { // other files are not cairn's
			all[f.name()] = append(all[f.name()], c)
		}
		return nil
	})
}

// orderIn returns the order that the receipts of a backup give, or 0.
func orderIn(receipts []receipt) (order int64) {
	for _, c := range receipts {
		order = max(order, c.order)
	}
	return order
}

// mayFollow reports whether a backup whose index cannot be read may be newer than x.
func (d Damaged) mayFollow(x *Index, receipts map[string][]receipt) bool {
	if order := orderIn(receipts[d.Name()]); order != 0 {
		return order >= x.rank()
	}
	return d.MayBeNewer(x.ID)
}

func (r *Repo) removeReceipts(ctx context.Context, f indexFile) error {
	all, err := r.receipts(ctx, f.volume)
	for _, c := range all[f.name()] {
		if err == nil {
			err = r.remove(ctx, c.path())
		}
	}
	return err
}

// hasEnded reports whether a backup has more than entries.
func (a attempts) hasEnded() bool {
	return slices.ContainsFunc(a, func(f indexFile) bool { return f.state != stateRunning })
}

// withIndex adds the index that a backup should have.
func (a attempts) withIndex(volume, id string) attempts {
	return append(attempts{{volume, id, max(1, a.top().attempt), stateComplete}}, a...)
}

// expectedFiles is indexFiles with the indexes that seem to be missing; isMissing confirms that. It also
// returns the receipts.
func (r *Repo) expectedFiles(ctx context.Context, volume string) ([]attempts, map[string][]receipt, error) {
	receipts, err := r.receipts(ctx, volume)
	if err != nil {
		return nil, nil, err
	}
	all, err := r.indexFiles(ctx, volume)
	unseen := maps.Clone(receipts)
	for i, a := range all {
		if f := a.top(); unseen[f.name()] != nil && !a.hasEnded() {
			all[i] = a.withIndex(f.volume, f.id)
		}
		delete(unseen, a.top().name())
	}
	for _, c := range unseen {
		all = append(all, attempts{}.withIndex(c[0].volume, c[0].id))
	}
	slices.SortFunc(all, func(a, b attempts) int {
		return cmp.Or(cmp.Compare(a[0].volume, b[0].volume), cmp.Compare(a[0].id, b[0].id))
	})
	return all, receipts, err
}

// isMissing reports whether a backup lacks its index. a are its files, which the caller has just listed.
func (r *Repo) isMissing(ctx context.Context, volume, id string, a attempts) (bool, error) {
	if _, ok := parseIndexFile(indexFile{volume, id, 1, stateComplete}.path()); !ok || a.hasEnded() {
		return false, nil
	}
	receipts, err := r.receipts(ctx, volume)
	if err != nil || receipts[ids.SnapshotName(volume, id)] == nil {
		return false, err
	}
	a, err = r.attemptsOf(ctx, volume, id) // it may have completed meanwhile
	if err != nil || a.hasEnded() {
		return false, err
	}
	receipts, err = r.receipts(ctx, volume) // or have been deleted
	return receipts[ids.SnapshotName(volume, id)] != nil, err
}

func (r *Repo) errMissingIndex(name string) error {
	return status.Errorf(status.Corrupt, "the index of backup %s is missing from %s, although nobody has deleted it: check that the repository is mounted and complete, "+
		"and verify it when the index is back", name, r.b)
}
