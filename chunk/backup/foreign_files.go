// This file tells a repository's own objects from the files that other programs leave in it.

package backup

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

var (
	// indexPath matches the names that can be an index. A listing does not read other files.
	indexPath = regexp.MustCompile(`^(volumes|running)/[^/]+/[a-z0-9-]+$`)
	// backupID matches the IDs that cairn gives to backups. An invalid index with such a name is a
	// damaged backup, and with any other name it is a foreign file.
	backupID = regexp.MustCompile(`^[0-9][0-9-]*$`)
	// lockPath matches the names that Lock generates.
	lockPath = regexp.MustCompile(`^locks/[A-Z2-7]{26,}$`)
	// dataPath matches the names of pieces and lists.
	dataPath = regexp.MustCompile(`^data/[0-9a-f]{2}/[0-9a-f]{64}$`)
	// onceEncrypted matches a path whose last part was an encrypted name before it was renamed.
	onceEncrypted = regexp.MustCompile(`(?i)[0-9a-v]{32}[^/]*$`)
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

// checkNoStrayIndex fails if a file among the indexes may be a backup that l lacks, because the file
// was renamed or moved, or is a broken link. That backup's objects must not be deleted.
func (r *Repo) checkNoStrayIndex(ctx context.Context, l Listing) error {
	listed := map[string]bool{}
	for _, x := range slices.Concat(l.Complete, l.Running) {
		listed[x.Volume+"/"+x.ID] = true
	}
	stray := func(path string) error {
		return status.Errorf(status.Conflict, "%s/%s may be the index of a backup that was renamed or moved: put it back, or move it out of the repository", r.b, path)
	}
	for _, where := range []string{"volumes/", "running/"} {
		var err error
		if s, ok := r.b.(*encryptedBucket); ok { // an index cannot be decrypted under another name
			err = s.Bucket.List(ctx, s.stored(where), func(path string) error {
				name, own := s.plainPath(path)
				isIndex := own && indexPath.MatchString(name)
				if isIndex && listed[strings.TrimPrefix(name, where)] || isSystemFile(path) {
					return nil
				}
				if _, err := s.Bucket.Get(ctx, path); status.Of(err) == status.NotFound || !isIndex && onceEncrypted.MatchString(path) {
					return stray(path)
				}
				return nil
			})
		} else {
			err = r.b.List(ctx, where, func(path string) error {
				if listed[strings.TrimPrefix(path, where)] || isSystemFile(path) && !indexPath.MatchString(path) {
					return nil
				}
				switch x, err := r.getIndex(ctx, path); {
				case err == nil && !listed[x.Volume+"/"+x.ID], status.Of(err) == status.NotFound:
					return stray(path)
				case status.Of(err) == status.Corrupt:
					return nil
				default:
					return err
				}
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
