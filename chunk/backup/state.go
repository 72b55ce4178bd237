// This file keeps the state of backups in the repository: a backup is good unless it has a mark.

package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// damagedDir holds the marks, as NAME/ID. Earlier releases ignore them. Only a lasting mark keeps
// a backup from being restored, unless it is salvaged.
const damagedDir = "damaged/"

type damageMark struct {
	Why     string `json:"why"`
	Lasting bool   `json:"lasting,omitempty"` // checksums do not show the damage
}

func markPath(name string) string { return damagedDir + strings.Replace(name, "@", "/", 1) }

// MarkDamaged records that a backup does not hold the right data, although its checksums may be
// right. Verify does not clear that.
func (r *Repo) MarkDamaged(ctx context.Context, x *Index, why string) error {
	if err := r.mark(ctx, x, why, true); err != nil {
		return err
	}
	return r.markManifests(ctx)
}

// mark records damage. If the repository refuses that, only r and its views know of it.
func (r *Repo) mark(ctx context.Context, x *Index, why string, lasting bool) error {
	m, path := damageMark{why, lasting}, markPath(x.Name())
	x.Damage, x.wrong = why, lasting
	err := r.putJSON(ctx, path, m, 0)
	if isFull(err) {
		err = r.putEmpty(ctx, path)
	}
	if err != nil && r.unwritten != nil {
		r.unwritten.Store(x.Name(), m)
	}
	if Outside(err) == Unreachable || ctx.Err() != nil {
		return err
	}
	return nil
}

// getMark returns the mark of the backup VOLUME@ID. Without one, its reason is empty.
func (r *Repo) getMark(ctx context.Context, name string) (m damageMark, err error) {
	if r.unwritten != nil {
		if m, ok := r.unwritten.Load(name); ok {
			return m.(damageMark), nil
		}
	}
	if !r.asOf.IsZero() {
		return m, nil
	}
	path := markPath(name)
	switch err := r.read(ctx, path, func(raw []byte) error { return r.decodeJSON(path, raw, &m) }); status.Of(err) {
	case status.NotFound:
		return m, nil
	case status.Corrupt: // or empty, on a full disk
		return damageMark{Why: "some of its data is missing or damaged"}, nil
	default:
		return m, err
	}
}

// loadState sets x.Damage.
func (r *Repo) loadState(ctx context.Context, x *Index) error {
	m, err := r.getMark(ctx, x.Name())
	x.Damage, x.wrong = m.Why, m.Lasting
	return err
}

// marked returns the names of the backups of a volume, or of all volumes, that have a mark.
func (r *Repo) marked(ctx context.Context, volume string) (map[string]bool, error) {
	names := map[string]bool{}
	if r.unwritten != nil {
		r.unwritten.Range(func(name, _ any) bool { names[name.(string)] = true; return true })
	}
	if volume != "" {
		volume += "/"
	}
	err := r.listNames(ctx, damagedDir+volume, func(path string) error {
		if f, ok := parseIndexFile(stateComplete.dir() + path[len(damagedDir):]); ok {
			names[f.name()] = true
		}
		return nil
	})
	return names, err
}

// Damages returns why each damaged backup is damaged, by VOLUME@ID. It reads no data.
func (r *Repo) Damages(ctx context.Context) (map[string]string, error) {
	all := map[string]string{}
	marked, err := r.marked(ctx, "")
	if err != nil || len(marked) == 0 {
		return all, err
	}
	l, err := r.scanWith(ctx, "", func(f indexFile) bool { return isComplete(f) && marked[f.name()] }, func(x *Index) {
		if x.Chunks = nil; x.Damage != "" {
			all[x.Name()] = x.Damage
		}
	})
	for _, d := range l.Damaged {
		all[d.Name()] = d.Err.Error()
	}
	return all, err
}

// markManifests marks the documents that have a damaged part. They have the ID of their parts.
func (r *Repo) markManifests(ctx context.Context) error {
	damages, err := r.Damages(ctx)
	if err != nil || len(damages) == 0 {
		return err
	}
	affected := map[string]bool{}
	for name := range damages {
		_, id := ids.ParseName(name)
		affected[id] = true
	}
	l, err := r.scan(ctx, "", func(f indexFile) bool { return isComplete(f) && isDocument(f.volume) && affected[f.id] })
	for _, x := range l.Documents {
		if i := slices.IndexFunc(x.Parts, func(part string) bool { return damages[part] != "" }); i >= 0 && x.Damage == "" && err == nil {
			err = r.mark(ctx, x, needsDamaged(x.Parts[i], damages[x.Parts[i]]), false)
		}
	}
	return err
}

func needsDamaged(name, why string) string {
	return fmt.Sprintf("it needs data of backup %s, which is damaged: %s", name, why)
}

// markIndexes marks the backups whose index is damaged, so that Damages finds them.
func (r *Repo) markIndexes(ctx context.Context, damaged []Damaged) error {
	for _, d := range damaged {
		if err := r.mark(ctx, &Index{Volume: d.Volume, ID: d.ID}, d.Err.Error(), false); err != nil {
			return err
		}
	}
	if len(damaged) == 0 {
		return nil
	}
	return r.markManifests(ctx)
}

// damageOfAny returns a reason if one of the named backups has a mark.
func (r *Repo) damageOfAny(ctx context.Context, names ...string) (why string, err error) {
	for _, name := range names {
		if name == "" {
			continue
		}
		if m, err := r.getMark(ctx, name); err != nil {
			return "", err
		} else if m.Why != "" {
			return needsDamaged(name, m.Why), nil
		}
	}
	return "", nil
}

// unmark records that all objects of a damaged backup have been read and are intact.
func (r *Repo) unmark(ctx context.Context, x *Index) error {
	m, err := r.getMark(ctx, x.Name())
	if err != nil || m.Lasting {
		return err
	}
	if why, err := r.damageOfAny(ctx, x.Parts...); err != nil || why != "" {
		return err
	}
	if err = r.removeMark(ctx, x.Name()); err == nil {
		x.Damage = ""
	} else if Outside(err) != Unreachable { // a read-only repository can still be verified
		return ctx.Err()
	}
	return err
}

// removeMarks removes the marks of deleted backups, once no running backup can depend on them.
func (r *Repo) removeMarks(ctx context.Context) error {
	marked, err := r.marked(ctx, "")
	if err != nil || len(marked) == 0 {
		return err
	}
	l, err := r.scan(ctx, "", func(f indexFile) bool { delete(marked, f.name()); return f.state == stateRunning })
	for _, x := range l.Running {
		if x.Left != nil {
			delete(marked, x.Left.From)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(marked)) {
		if err == nil {
			err = r.removeMark(ctx, name)
		}
	}
	return err
}

func (r *Repo) removeMark(ctx context.Context, name string) error {
	if r.unwritten != nil {
		r.unwritten.Delete(name)
	}
	return r.remove(ctx, markPath(name))
}

// isUnwritten reports whether the repository has refused a backup's mark.
func (r *Repo) isUnwritten(name string) (refused bool) {
	if r.unwritten != nil {
		_, refused = r.unwritten.Load(name)
	}
	return refused
}

// prepareMarks creates the directories of a volume's marks and receipts, which a full disk would refuse.
func (r *Repo) prepareMarks(volume string) error {
	if d, ok := r.raw().(*Dir); ok && d.checkMounted() == nil {
		return d.makeEmptyDirs(r.stored(damagedDir+volume), r.stored(receiptDir+volume), r.stored(deletedDir))
	}
	return nil
}
