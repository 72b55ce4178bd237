// This file keeps the outlines of a volume's backups in one file, so that the requests of a listing do not grow with
// their number.

package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/internal/lazy"
)

// outlineDir has a file for each volume or document, which caches its complete indexes without their chunks.
//
// It never says which backups exist. An outline only saves reading an index that the listing shows with the same stamp
// as when it was read, so the file may be stale, missing or damaged. A directory gives no stamps: its files can decay
// while their size and date stay.
const outlineDir = "outlines/"

var outlinePath = lazy.Regexp(`^` + outlineDir + `[^/.][^/]*$`)

// outlineVersion must rise when Index gets a field, because earlier releases leave that out of the outlines.
const outlineVersion = 1

type outlineFile struct {
	Version  int       `json:"version"`
	Outlines []outline `json:"outlines"`
}

type outline struct {
	Stamp string `json:"stamp"`
	Index *Index `json:"index"`
}

// stamps has a hash of all that a listing says about each object, by its name in the storage.
type stamps map[string]string

type stampsKey struct{}

// withStamps collects the stamps of the objects that are listed, one listing at a time, with the context that it returns.
func withStamps(ctx context.Context) (context.Context, stamps) {
	s := stamps{}
	return context.WithValue(ctx, stampsKey{}, s), s
}

// noteListed is called by a bucket for each version that it lists. One of the facts must change with the content.
func noteListed(ctx context.Context, name string, facts ...any) {
	if s, ok := ctx.Value(stampsKey{}).(stamps); ok {
		s[name] = plainName(fmt.Appendln([]byte(s[name]), facts...))[:32]
	}
}

// getOutlines returns those of a volume's outlines that are valid for the listed stamps.
func (r *Repo) getOutlines(ctx context.Context, volume string, listed stamps) map[indexFile]*Index {
	valid, path := map[indexFile]*Index{}, outlineDir+volume
	var file outlineFile
	if r.read(ctx, path, func(raw []byte) error { return r.decodeJSON(path, raw, &file) }) != nil || file.Version != outlineVersion {
		return valid // the indexes are read instead
	}
	for _, o := range file.Outlines {
		if x := o.Index; x != nil && x.Volume == volume && o.Stamp != "" && o.Stamp == listed[r.stored(x.file(stateComplete).path())] {
			x.outlined, valid[x.file(stateComplete)] = true, x
		}
	}
	return valid
}

// updateOutlines follows a backup. It leaves out the indexes that it cannot read, so that each listing tries again.
func (r *Repo) updateOutlines(ctx context.Context, volume string, step func()) error {
	listing, listed := withStamps(ctx)
	paths, err := r.names(listing, stateComplete.dir()+volume+"/", indexPath().MatchString)
	if err != nil || len(listed) < 2 {
		return err
	}
	var mu sync.Mutex
	cached, fresh, g := r.getOutlines(ctx, volume, listed), map[indexFile]*Index{}, r.newGroup(ctx)
	for _, path := range paths {
		if f, ok := parseIndexFile(path); ok && isComplete(f) && cached[f] == nil {
			g.Start(func(ctx context.Context) error {
				x, err := r.getIndex(ctx, path)
				mu.Lock()
				defer mu.Unlock()
				if step(); err == nil && x.file(stateComplete) == f {
					x.Chunks, fresh[f] = nil, x
				} else if Outside(err) != "" {
					return err
				}
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		return err
	}
	maps.Copy(cached, fresh)
	file := outlineFile{Version: outlineVersion}
	for _, x := range slices.SortedFunc(maps.Values(cached), ByAge) {
		file.Outlines = append(file.Outlines, outline{listed[r.stored(x.file(stateComplete).path())], x})
	}
	return r.putJSON(ctx, outlineDir+volume, file, 0)
}

// scanOutlines is scanWith for a caller that can do without the chunks. It reads the newest index of each volume anyway.
func (r *Repo) scanOutlines(ctx context.Context, volume string, wanted func(indexFile) bool, each func(*Index)) (Listing, error) {
	listing, listed := withStamps(ctx)
	all, _, err := r.expectedFiles(listing, volume)
	if err != nil {
		return Listing{}, err
	}
	all = slices.DeleteFunc(all, func(a attempts) bool { return !a.counts() || !wanted(a.top()) })
	view, counts := *r, map[string]int{}
	view.outlines = map[indexFile]*Index{}
	for _, a := range all {
		name := a.top().volume
		if counts[name]++; counts[name] == 2 && len(listed) > 0 && r.asOf.IsZero() {
			xs := slices.SortedFunc(maps.Values(r.getOutlines(ctx, name, listed)), ByAge)
			for _, x := range xs[:max(0, len(xs)-1)] {
				view.outlines[x.file(stateComplete)] = x
			}
		}
	}
	return view.loadAll(ctx, volume, all, each)
}

// Outlines is List without the chunks, so its indexes cannot be used to read the backups. step, which may be nil, is
// called for each.
func (r *Repo) Outlines(ctx context.Context, volume string, step func()) (Listing, error) {
	return r.scanOutlines(ctx, volume, anyFile, func(x *Index) {
		if x.Chunks = nil; step != nil {
			step()
		}
	})
}
