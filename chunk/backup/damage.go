// This file finds the backups that share the damaged objects of others.

package backup

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Damage knows which objects of some backups are missing or damaged.
type Damage struct {
	r       *Repo
	objects map[string]error // nil if intact
	lists   map[string]bool  // whether a list is damaged, or names a damaged piece
}

// FindDamage reads every object that the backups need.
func (r *Repo) FindDamage(ctx context.Context, xs []*Index, step func(int64)) (*Damage, error) {
	d := &Damage{r: r, objects: map[string]error{}, lists: map[string]bool{}}
	_, err := r.verifyObjects(ctx, xs, d.objects, step)
	return d, err
}

// Affects reports whether a backup needs one of those objects. It reads only lists of pieces, each
// once, and calls step for each.
func (d *Damage) Affects(ctx context.Context, x *Index, step func()) (bool, error) {
	for c, list := range x.Chunks {
		if _, read := d.lists[list]; !read {
			names, err := d.r.list(ctx, x, c)
			if err != nil && status.Of(err) != status.Corrupt {
				return false, err
			}
			d.lists[list] = err != nil || slices.ContainsFunc(names, func(name string) bool { return d.objects[name] != nil })
			step()
		}
		if d.lists[list] {
			return true, nil
		}
	}
	return false, nil
}
