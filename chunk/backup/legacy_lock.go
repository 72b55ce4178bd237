// This file extends the locks of the objects of format 3.

package backup

import (
	"context"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// lockLoose locks all objects of a complete backup. It stops at the first that is missing or damaged.
func (r *Repo) lockLoose(ctx context.Context, x *Index, until int64, intact bool, found *Damage, step func(int64)) error {
	for _, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		pieces, err := found.pieces(ctx, x, c)
		if err != nil {
			return err
		}
		g := r.newGroup(ctx)
		for _, p := range append(pieces, x.list(c)) {
			g.Start(func(ctx context.Context) error {
				err := r.lockObject(ctx, p.name, until, intact)
				if status.Of(err) == status.Corrupt {
					return found.add([]lostPiece{{piece: p, why: err}})
				}
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
		step(0)
	}
	return nil
}

// lockObject locks an intact version of an object, and fails with status.Corrupt if there is none. If
// the caller knows that one is still locked, a sole version need not be read.
func (r *Repo) lockObject(ctx context.Context, name string, until int64, intact bool) error {
	vs, err := versionsOf(ctx, r.versions(), objectPath(name))
	if err != nil {
		return err
	}
	var v ObjectVersion
	if vs = withoutMarkers(vs); intact && len(vs) == 1 {
		v = vs[0]
	} else {
		v, err = r.firstIntact(ctx, objectPath(name), vs, func(raw []byte) error {
			return withBuffer(func(buf []byte) error { _, err := r.decodeObject(name, raw, buf); return err })
		})
	}
	if err == nil {
		err = r.lockVersion(ctx, v, until)
	}
	if status.Of(err) == status.NotFound {
		return r.errMissing(objectPath(name))
	}
	return err
}
