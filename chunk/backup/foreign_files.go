// This file tells a repository's own objects from the files that other programs leave in it.

package backup

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

var (
	// indexPath matches the names that can be an index. A listing does not read other files.
	indexPath = lazy.Regexp(`^(volumes|running)/([^/]+)/([a-z0-9][a-z0-9._-]*)(?:@([0-9]+)(-dropped)?)?$`)
	// backupID matches the IDs that cairn gives to backups. An invalid index with such a name is a
	// damaged backup, and with any other name it is a foreign file.
	backupID = lazy.Regexp(`(^[0-9]|[0-9]{8}-[0-9]{6})[0-9-]*$`)
	// lockPath matches the names that Lock generates.
	lockPath = lazy.Regexp(`^locks/[A-Z2-7]{26,}$`)
	// dataPath matches the names of pieces and lists.
	dataPath = lazy.Regexp(`^data/[0-9a-f]{2}/[0-9a-f]{64}$`)
	// onceEncrypted matches a path whose last part was an encrypted name before it was renamed.
	onceEncrypted = lazy.Regexp(`(?i)[0-9a-v]{32}[^/]*$`)
)

// systemFiles are created by file systems, file servers and desktops on their own.
var systemFiles = []string{
	"lost+found", "System Volume Information", "$RECYCLE.BIN", "Thumbs.db", "desktop.ini",
	".DS_Store", ".Spotlight-V100", ".fseventsd", ".Trashes", ".TemporaryItems",
	"@eaDir", "#recycle", "#snapshot", "@Recycle", "@Recently-Snapshot", ".snapshot", ".zfs", ".stfolder",
}

// isSystemFile reports whether a path is, or is inside, a file that the storage or a desktop
// created. A location with nothing else in it is empty.
func isSystemFile(path string) bool {
	return slices.ContainsFunc(strings.Split(path, "/"), func(name string) bool {
		return slices.Contains(systemFiles, name) || strings.HasPrefix(name, "._") || strings.HasPrefix(name, ".Trash-")
	})
}

// checkIndexes marks the damaged indexes of the volumes of xs, or of all volumes if xs is empty. It
// returns an error for each index that was renamed or moved.
func (r *Repo) checkIndexes(ctx context.Context, xs []*Index, step func()) ([]error, error) {
	volumes := map[string]bool{}
	for _, x := range xs {
		volumes[x.Volume] = true
	}
	l, err := r.scanWith(ctx, "", func(f indexFile) bool { return len(xs) == 0 || volumes[f.volume] || !backupID().MatchString(f.id) }, func(x *Index) { x.Chunks = nil; step() })
	if err == nil {
		err = r.markIndexes(ctx, l.Damaged)
	}
	if err != nil {
		return nil, err
	}
	l.unreadable = slices.DeleteFunc(l.unreadable, func(path string) bool { // reported as damaged
		f, _ := parseIndexFile(path)
		return slices.ContainsFunc(l.Damaged, func(d Damaged) bool { return d.Volume == f.volume && d.ID == f.id })
	})
	strays, err := r.straysBeside(ctx, l)
	if len(strays) > 0 && len(xs) > 0 { // unless they are copies of other volumes' indexes
		return r.checkIndexes(ctx, nil, step)
	}
	return strays, err
}

// straysBeside returns an error for each file among the indexes that may be a backup that l lacks,
// because the file was renamed or moved, or is a broken link. That backup's objects must not be
// deleted.
func (r *Repo) straysBeside(ctx context.Context, l Listing) (strays []error, err error) {
	suspects := slices.Concat(l.misplaced, l.unreadable)
	for _, where := range []string{"volumes/", "running/"} {
		err := r.raw().List(ctx, r.stored(where), func(path string) error {
			name, _ := r.plainPath(path)
			if _, own := parseIndexFile(name); !own && !isSystemFile(path) {
				suspects = append(suspects, path)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(suspects)
	for _, path := range suspects {
		stray, err := r.isStray(ctx, path, l)
		if err != nil {
			return nil, err
		}
		if stray {
			strays = append(strays, status.Errorf(status.Conflict, "%s/%s may be the index of a backup that was renamed or moved: put it back, or move it out of the repository", r.b, path))
		}
	}
	return strays, nil
}

// isStray examines a file that is not at the place of an index.
func (r *Repo) isStray(ctx context.Context, path string, l Listing) (bool, error) {
	raw, err := r.raw().Get(ctx, path)
	switch kind := status.Of(err); {
	case kind == status.NotFound:
		return true, nil
	case r.Encrypted(): // an index cannot be decrypted under another name
		return onceEncrypted().MatchString(path), nil
	case err != nil && kind != status.Corrupt:
		return false, err
	}
	x, err := r.decodeIndex(path, raw)
	if status.Of(err) == status.Corrupt {
		return false, nil
	}
	return err == nil && !slices.ContainsFunc(l.all(), func(y *Index) bool { return y.Name() == x.Name() }), err
}
