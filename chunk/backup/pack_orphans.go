// This file finds the packs of backups that have left no other trace, as in a repository that is partly copied.

package backup

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// A pack's name has the tag of the backup that wrote it. If that backup has neither an index, an entry, a receipt
// nor a record of its deletion, the pack is an orphan. Release 1.2.0 deletes without a record, so what an orphan
// means depends on its backup:
//
//   - It had an order, which the pack's name shows. Then it is lost, and a sweep deletes nothing.
//   - It had none, and may be lost or deleted. A sweep keeps the data that it may share: see toDelete.
//
// Abandon declares that those backups are deleted. Each backup of this release that has data has a pack of its own.

// deletedDir has an empty file for the tag of each deleted backup, for as long as one of its packs exists or
// the inventory lists it.
const deletedDir = "deleted/"

// isOrdered reports whether the backup that wrote a pack had an order. Then its number has a leading zero.
func isOrdered(pack string) bool {
	number := pack[strings.LastIndex(pack, "-")+1:]
	return len(pack) > backupTagLength && len(number) > 1 && number[0] == '0'
}

// ownsPack reports whether a backup uses a pack that it has written.
func (r *Repo) ownsPack(x *Index) bool {
	tag := r.backupTag(x)
	for c := range x.Chunks {
		if slices.ContainsFunc(x.ref(c).packs, func(p packUse) bool { return strings.HasPrefix(p.name, tag) }) {
			return true
		}
	}
	return false
}

// needsOwnPack reports whether a backup, as of an unchanged volume, has data but would leave no orphan.
func (r *Repo) needsOwnPack(x *Index) bool {
	return len(x.Chunks) > 0 && !r.ownsPack(x)
}

// ownPackRound writes the list of the backup's first chunk again.
func (b *backupRun) ownPackRound(ctx context.Context) error {
	w := b.r.newPackWriter(ctx, b.x, b.alive)
	b.locker = nil // it does not know the new pack
	cc := b.newPackedCopy(ctx, slices.Min(slices.Collect(maps.Keys(b.x.Chunks))))
	err := cc.load()
	if cc.changed = true; err == nil {
		cc.writeList(w)
	}
	if err := w.finish(err); err != nil {
		return err
	}
	cc.resolve(w.sizes)
	if b.x.Chunks[cc.chunk] = cc.list; cc.list == "" {
		delete(b.x.Chunks, cc.chunk)
	}
	return nil
}

// recordDeletion precedes the removal of a backup's last file.
func (r *Repo) recordDeletion(ctx context.Context, f indexFile) error {
	return r.putEmpty(ctx, deletedDir+r.tagOf(f))
}

func (r *Repo) tagOf(f indexFile) string { return r.backupTag(&Index{Volume: f.volume, ID: f.id}) }

// deletions returns the tags that have a record.
func (r *Repo) deletions(ctx context.Context) (tags []string, err error) {
	err = r.listNames(ctx, deletedDir, func(path string) error {
		if tag := path[len(deletedDir):]; isTag(tag) { // other files are not cairn's
			tags = append(tags, tag)
		}
		return nil
	})
	return tags, err
}

// orphans returns those among some packs of a volume, or of any volumes, which the caller has listed before. Tags from
// the inventory may stand among them. A listing can miss a file that is being replaced, and another sweep removes a
// record after the packs. So it looks twice, and then for the packs. It passes the tag of each backup that exists to each.
func (r *Repo) orphans(ctx context.Context, volume string, packs []string, each func(tag string)) ([]string, error) {
	left := map[string]packUse{}
	for _, name := range packs {
		left[name] = packUse{}
	}
	for pass := 0; pass < 2 && len(left) > 0; pass++ {
		all, _, err := r.expectedFiles(ctx, volume)
		if err != nil {
			return nil, err
		}
		tags, err := r.deletions(ctx)
		if err != nil {
			return nil, err
		}
		for _, a := range all {
			if tags = append(tags, r.tagOf(a.top())); a.top().state != stateDropped {
				each(tags[len(tags)-1])
			}
		}
		slices.Sort(tags)
		maps.DeleteFunc(left, func(name string, _ packUse) bool {
			_, known := slices.BinarySearch(tags, name[:backupTagLength])
			return known
		})
	}
	listed := maps.Clone(left)
	maps.DeleteFunc(listed, func(name string, _ packUse) bool { return len(name) == backupTagLength })
	swept, err := r.missingPacks(ctx, listed)
	for _, name := range swept {
		delete(left, name)
	}
	return slices.Sorted(maps.Keys(left)), err
}

// orphansOf returns the orphans among the packs of a volume, or of all volumes, that wanted accepts.
func (r *Repo) orphansOf(ctx context.Context, volume string, wanted func(pack string) bool) ([]string, error) {
	if r.Format() < packedFormat || !r.asOf.IsZero() { // such a view has no records
		return nil, nil
	}
	prefix := dataDir
	if volume != "" {
		prefix += r.tagOf(indexFile{volume: volume})[:volumeTagLength+1]
	}
	var packs []string
	err := r.listNames(ctx, prefix, func(path string) error {
		if name := packAt(path); name != "" && wanted(name) {
			packs = append(packs, name)
		}
		return nil
	})
	if err == nil {
		packs, err = r.orphans(ctx, volume, packs, func(string) {})
	}
	if err == nil && len(packs) > 0 && volume != "" { // two volumes can have the same tag
		packs, err = r.orphans(ctx, "", packs, func(string) {})
	}
	return packs, err
}

// lostPacks is orphansOf, except during a conversion, when the packs may be those of the other repository.
func (r *Repo) lostPacks(ctx context.Context, volume string, wanted func(pack string) bool) ([]string, error) {
	lost, err := r.orphansOf(ctx, volume, wanted)
	if err != nil || len(lost) == 0 {
		return nil, err
	}
	if converting, err := r.raw().Has(ctx, nextName); err != nil || converting {
		return nil, err
	}
	return lost, nil
}

// CheckNoneLost fails with status.Corrupt if only the data is left of a backup of a volume, or of any volume.
func (r *Repo) CheckNoneLost(ctx context.Context, volume string) error {
	lost, err := r.lostPacks(ctx, volume, isOrdered)
	if len(lost) > 0 {
		return r.errLost(lost[0])
	}
	return err
}

func (r *Repo) errLost(pack string) error {
	return status.Errorf(status.Corrupt, "%s/%s belongs to a backup whose index is missing, although no deletion is recorded: check that the repository is mounted and "+
		"complete; if it is, give that backup up with `cairn repo sweep REPO --abandon`, by the repository's name if it is registered", r.b, packPath(pack))
}

// findOrphans follows mark, and also returns the tags of the missing backups of the inventory. A backup that mark has
// not seen may have returned since, and even have passed its packs on before it was deleted. So mark runs
// again after any news of such a backup.
func (p *packSweep) findOrphans(ctx context.Context) ([]string, error) {
	settled := map[string]bool{} // packs of deleted backups
	for range maxPasses {
		suspects := slices.Collect(maps.Keys(p.needed))
		if p.inventory != nil {
			suspects = append(suspects, p.inventory.Tags...)
		}
		suspects = slices.DeleteFunc(suspects, func(name string) bool { return p.seen[name[:backupTagLength]] || settled[name] })
		exists := map[string]bool{}
		orphans, err := p.r.orphans(ctx, "", suspects, func(tag string) { exists[tag] = true })
		if err != nil || len(orphans) == len(suspects) {
			return orphans, err
		}
		for _, name := range suspects {
			_, orphan := slices.BinarySearch(orphans, name)
			settled[name] = !orphan && !exists[name[:backupTagLength]]
		}
		if err := p.mark(ctx); err != nil {
			return nil, err
		}
	}
	return nil, status.Errorf(status.Unavailable, "indexes keep vanishing from %s and returning: check its storage", p.r.b)
}

// toDelete returns the sorted paths of the packs that no backup needs, not even one without an index, and whether
// a backup without an order may be missing. That is so in every repository until its first inventory, and keeps only
// the data without an order. Afterwards it is a sign of a loss, and keeps everything.
func (p *packSweep) toDelete(ctx context.Context) (paths []string, doubt bool, err error) {
	orphans, err := p.findOrphans(ctx)
	if err == nil && p.outdated && p.inventory != nil { // the next sweep may not see that backup
		p.inventory, err = nil, p.r.remove(ctx, inventoryName)
	}
	if err != nil {
		return nil, false, err
	}
	if i := slices.IndexFunc(orphans, isOrdered); i >= 0 {
		return nil, false, p.r.errLost(orphans[i])
	}
	paths = p.unneeded()
	all := len(paths)
	if p.inventory == nil {
		paths = slices.DeleteFunc(paths, isUnordered)
	} else if len(orphans) > 0 {
		paths = nil
	}
	p.Doubtful = all - len(paths)
	return paths, p.inventory == nil || len(orphans) > 0, nil
}

// removeDeletions removes those of the records that nothing needs any more. They were listed before the packs.
func (p *packSweep) removeDeletions(ctx context.Context, tags, freed []string) error {
	inUse := map[string]bool{}
	for name := range p.needed {
		if _, gone := slices.BinarySearch(freed, packPath(name)); !gone || p.Locked > 0 {
			inUse[name[:backupTagLength]] = true
		}
	}
	for _, tag := range tags {
		if p.alive(); !inUse[tag] && !p.inventory.has(tag) {
			if err := p.r.remove(ctx, deletedDir+tag); err != nil {
				return err
			}
		}
	}
	return nil
}
