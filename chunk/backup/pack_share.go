// This file lets a backup share the packs of another, while sweeps are running.

package backup

import (
	"cmp"
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// planPacked starts x as a copy of the best backup whose packs it can claim: an unfinished one, or else
// the base, or else the similar one. Whatever may differ from that is yet to be read.
func (b *backupRun) planPacked(ctx context.Context) error {
	complete, err := b.completeSource(ctx)
	if err != nil {
		return err
	}
	unfinished, err := b.unfinishedSource(ctx, complete)
	if err != nil {
		return err
	}
	for _, source := range []*Index{unfinished, complete} {
		if source == nil {
			continue
		}
		b.startFrom(source)
		state := stateRunning
		if b.x.Left.From = nameOrNone(complete); source == complete {
			state = stateComplete
			if b.x.LockedUntilUnix, err = b.r.confirmedDate(ctx, source); err != nil {
				return err
			}
			b.x.Left.SafeUntilUnix = b.x.LockedUntilUnix
		} else {
			b.x.LockedUntilUnix, b.x.Left.SafeUntilUnix = source.LockedUntilUnix, source.Left.SafeUntilUnix
			maps.Copy(b.x.Left.Lock, source.Left.Lock)
		}
		if claimed, err := b.claim(ctx, source.file(state)); err != nil {
			return err
		} else if claimed && source == unfinished {
			return b.confirmLocks(ctx)
		} else if claimed {
			return b.planCompaction(ctx)
		}
	}
	b.startFrom(&Index{})
	return nil
}

func nameOrNone(x *Index) string {
	if x == nil {
		return ""
	}
	return x.Name()
}

func (b *backupRun) completeSource(ctx context.Context) (source *Index, err error) {
	if b.x.Rewrite || b.independent {
		return nil, nil
	}
	if source = b.base; source == nil && b.x.Similar != "" {
		source, err = b.r.Find(ctx, b.x.Similar)
	}
	if kind := status.Of(err); kind == status.NotFound || kind == status.Corrupt || source != nil && (!source.packed() || source.Damage != "") {
		return nil, nil
	}
	return source, err
}

// unfinishedSource returns the volume's newest incomplete backup that began from the same complete one.
func (b *backupRun) unfinishedSource(ctx context.Context, complete *Index) (source *Index, err error) {
	var l Listing
	for _, files := range b.siblings {
		if f := files.top(); err == nil && !b.independent && f.state == stateRunning && f.id != b.x.ID {
			err = b.r.load(ctx, files, &l)
		}
	}
	for _, u := range slices.SortedFunc(slices.Values(l.Running), ByOrder) {
		if u.packed() && u.hasProgress() && u.Left.From == nameOrNone(complete) && len(u.Chunks) > 0 && (u.Rewrite || !b.x.Rewrite) {
			source = u
		}
	}
	if err == nil && source != nil {
		if err = b.r.loadState(ctx, source); source.Damage != "" {
			source = nil
		}
	}
	return source, err
}

// startFrom makes x a copy of source. The snapshot equals the base except in the dirty pieces, so it
// must also be read where source and base differ.
func (b *backupRun) startFrom(source *Index) {
	x, base, read := b.x, cmp.Or(b.base, &Index{}), Dirty{}
	maps.Copy(read, b.dirty)
	for _, from := range []*Index{base, source} {
		read.addResized(from, x.SizeBytes)
		for c := range from.Chunks {
			if source.Chunks[c] != base.Chunks[c] {
				read[c] = wholeChunk
			}
		}
	}
	x.takeProgress(&Index{Chunks: maps.Clone(source.Chunks), Left: &Work{Read: read, Lock: map[uint32]bool{}}})
	empty := func(c uint32) bool { return x.chunkBytes(c) == 0 || b.base == nil && b.dirty[c] == 0 }
	maps.DeleteFunc(x.Chunks, func(c uint32, _ string) bool { return empty(c) })
	maps.DeleteFunc(read, func(c uint32, m uint64) bool { return m == 0 || empty(c) })
}

// claim reports whether x may use the packs that it has taken from a file. It names them in its entry,
// and then checks that the file still does, so that they are never without a reference.
func (b *backupRun) claim(ctx context.Context, from indexFile) (bool, error) {
	r, x := b.r, b.x
	wanted := x.packs()
	if len(wanted) > 0 && from != x.file(stateRunning) {
		x.Left.Unconfirmed = true
		if err := r.putIndex(ctx, stateRunning, x); err != nil {
			return false, err
		}
		if held, err := b.stillHolds(ctx, from, wanted); err != nil || !held {
			return false, err
		}
		x.Left.Unconfirmed = false
	}
	err := b.checkPacksExist(ctx, wanted)
	return err == nil, err
}

func (b *backupRun) checkPacksExist(ctx context.Context, packs map[string]packUse) error {
	listing, archive := newArchiveCheck(ctx, func(path string) bool { return packs[packAt(path)].name != "" })
	missing, err := b.r.missingPacks(listing, packs)
	if err != nil {
		return err
	}
	if archive.found(ctx, b.alive) { // it is not damaged, but a backup that shares it could not be restored
		err = status.Errorf(status.Corrupt, "backup %s is incomplete: %w, or in an archive class of %s: remove the lifecycle rule that archives its objects", b.x.Name(), errSourceDamaged, b.r.b)
	}
	for _, name := range missing {
		err = cmp.Or(err, b.found.addMissing(packPath(name)))
	}
	if d, ok := b.r.raw().(*Dir); ok && err == nil {
		return b.checkSizes(ctx, d, packs)
	}
	return err
}

// checkSizes finds truncated packs, which a file system can leave, unlike S3.
func (b *backupRun) checkSizes(ctx context.Context, d *Dir, packs map[string]packUse) error {
	g := b.r.newGroup(ctx)
	for name, p := range packs {
		g.Start(func(context.Context) error {
			st, err := os.Stat(filepath.Join(d.path, packPath(name)))
			if b.alive(); err == nil && st.Size() < int64(p.size) {
				err = status.Errorf(status.Corrupt, "%s/%s is damaged: it has only %d of %d bytes", d, packPath(name), st.Size(), p.size)
				b.found.addAt(packPath(name), 0, true, err)
			}
			return fileError(err, Unreachable)
		})
	}
	return g.Wait()
}

// stillHolds reports whether sweeps still respect a file, and it names the packs.
func (b *backupRun) stillHolds(ctx context.Context, f indexFile, packs map[string]packUse) (bool, error) {
	if f.state == stateRunning {
		entry, err := b.r.getIndex(ctx, f.path())
		if kind := status.Of(err); kind == status.NotFound || kind == status.Corrupt {
			return false, nil
		}
		if err != nil || !entry.hasProgress() {
			return false, err
		}
		has := entry.packs()
		for name := range packs {
			if has[name].name == "" {
				return false, nil
			}
		}
	}
	a, err := b.r.attemptsOf(ctx, f.volume, f.id)
	return a.top() == f || a.top() == b.x.file(stateRunning) && slices.Contains(a, f), err
}

// missingPacks returns the sorted names of those packs that the repository lacks.
func (r *Repo) missingPacks(ctx context.Context, packs map[string]packUse) ([]string, error) {
	missing := maps.Clone(packs)
	for _, prefix := range volumePrefixes(packs) {
		if err := r.listNames(ctx, prefix, func(path string) error { delete(missing, packAt(path)); return nil }); err != nil {
			return nil, err
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}
	names := slices.Sorted(maps.Keys(missing))
	if d, ok := r.raw().(*Dir); ok { // network file systems cache their listings
		names = slices.DeleteFunc(names, func(name string) bool { has, _ := d.Has(ctx, packPath(name)); return has })
	}
	return names, r.checkRecord(ctx)
}

// volumePrefixes returns the prefixes with which to list the packs.
func volumePrefixes(packs map[string]packUse) []string {
	prefixes := map[string]bool{}
	for name := range packs {
		prefixes[dataDir+name[:volumeTagLength+1]] = true
	}
	return slices.Sorted(maps.Keys(prefixes))
}
