// This file deletes the objects of formats 1 to 3 that no backup needs.

package backup

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// condemnedDir has the lists with which earlier releases coordinate their sweeps and backups in format 3.
const condemnedDir = "condemned/"

var condemnedPath = lazy.Regexp(`^` + condemnedDir + `[A-Z2-7]{26}(-[0-9a-f]+)?(\.(finished|abandoned)-[0-9]+)?$`)

// objectSet is a set of object names, which takes about 50 MiB for each TiB of pieces.
type objectSet map[[32]byte]struct{}

func (o objectSet) paths() (paths []string) {
	for k := range o {
		paths = append(paths, objectPath(hex.EncodeToString(k[:])))
	}
	slices.Sort(paths)
	return paths
}

// looseSweep is what a sweep has found of formats 1 to 3. No backup of this release begins to use a loose object,
// and no earlier one does in format 4. There, the references that mark has read are all that there are.
type looseSweep struct {
	listed objectSet
	users  []*Index // with their chunks
}

// sweepLoose follows mark. It only counts the unreferenced objects if doubt is set, or if the repository has
// format 3: a task of an earlier release takes no lock, and may begin to reuse them at any time.
func (p *packSweep) sweepLoose(ctx context.Context, doubt bool) error {
	if len(p.loose.listed)+len(p.loose.users) == 0 || len(p.Incomplete) > 0 {
		return nil
	}
	unused, err := p.unusedObjects(ctx)
	if err != nil {
		return errUndetermined(err)
	}
	if p.r.Format() == attemptFormat {
		p.UntilUpgrade = len(unused)
	}
	if doubt {
		p.Doubtful += len(unused)
	}
	if doubt || p.UntilUpgrade > 0 {
		return nil
	}
	if err := p.deleteFiles(ctx, unused.paths()); err != nil || p.r.Format() < packedFormat {
		return err
	}
	lists, err := p.r.names(ctx, condemnedDir, condemnedPath().MatchString)
	for _, path := range lists {
		if err := p.r.remove(ctx, path); err != nil && !errors.Is(err, ErrLocked) {
			return err
		}
	}
	return err
}

// unusedObjects returns the listed objects that nothing references, and notes the missing ones.
func (p *packSweep) unusedObjects(ctx context.Context) (unused objectSet, damage error) {
	unused, read := maps.Clone(p.loose.listed), objectSet{}
	for _, x := range p.loose.users {
		err := p.keepObjectsOf(ctx, x, unused, read)
		if status.Of(err) == status.Corrupt { // unless it is incomplete, or has expired and was swept meanwhile
			if a, lerr := p.r.attemptsOf(ctx, x.Volume, x.ID); lerr == nil && a.top() != x.file(stateComplete) {
				continue
			}
			damage = cmp.Or(damage, p.r.errDamaged(Damaged{x.Volume, x.ID, err}))
		} else if err != nil {
			return nil, err
		}
	}
	return unused, damage
}

// keepObjectsOf takes a backup's objects out of unused. It skips the lists in read, and adds to them.
// A damaged list does not keep it from reading the others.
func (p *packSweep) keepObjectsOf(ctx context.Context, x *Index, unused, read objectSet) (damage error) {
	g := p.r.newGroup(ctx)
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		list := objectKey(x.Chunks[c])
		p.mu.Lock()
		_, known := read[list]
		p.mu.Unlock()
		if known {
			continue
		}
		g.Start(func(ctx context.Context) error {
			pieces, err := p.found.pieces(ctx, x, c)
			if err != nil && status.Of(err) != status.Corrupt {
				return err
			}
			p.progress(func() {
				if damage = cmp.Or(damage, err); err == nil {
					read[list] = struct{}{}
				}
				for _, object := range append(pieces, x.list(c)) {
					key := objectKey(object.name)
					delete(unused, key)
					if _, listed := p.loose.listed[key]; !listed {
						_ = p.found.addMissing(object.path()) // the sweep goes on
					}
				}
			})
			return nil
		})
	}
	err := g.Wait()
	return cmp.Or(err, damage)
}
