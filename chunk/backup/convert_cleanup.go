// This file removes the unencrypted files after a conversion, or the encrypted ones if it is cancelled.

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// convertingDir has an empty file for the tag of each backup whose encrypted copy was begun. It tells those packs
// from the packs of an unencrypted backup that is missing, also without the key.
const convertingDir = sealedDir + "converting/"

var (
	markOrReceiptPath = lazy.Regexp(`^(` + damagedDir + `[^/]+/[a-z0-9][a-z0-9._-]*|` + receiptDir + `[^/]+/[^/]+@[0-9]+)$`)
	retiredPath       = lazy.Regexp(`^` + retiredDir + `[0-9a-f]{32}-`)
)

// isPlainFile reports whether a path is that of one of an unencrypted repository's files, other than its data and records.
func isPlainFile(path string) bool {
	tag, deleted := strings.CutPrefix(path, deletedDir)
	return deleted && isTag(tag) || slices.ContainsFunc([]*regexp.Regexp{indexPath(), markOrReceiptPath(), retiredPath(), outlinePath(), memberPath(), condemnedPath(), lockPath(), pinPath()},
		func(own *regexp.Regexp) bool { return own.MatchString(path) })
}

// removePlainFiles leaves the unencrypted data to a sweep.
func (c *Conversion) removePlainFiles(ctx context.Context) error {
	dirs := []string{"volumes/", "running/", condemnedDir, damagedDir, retiredDir, receiptDir, deletedDir, outlineDir, familyDir}
	if c.Plain == nil {
		dirs = append(dirs, "locks/") // stale: the unencrypted repository no longer exists
	}
	for _, dir := range dirs {
		if err := removeOwn(ctx, c.bucket, dir, isPlainFile); err != nil {
			return err
		}
	}
	if err := removeAll(ctx, c.bucket, convertingDir); err != nil {
		return err
	}
	return c.bucket.Remove(ctx, inventoryName)
}

func removeAll(ctx context.Context, b Bucket, dir string) error {
	return removeOwn(ctx, b, dir, func(string) bool { return true })
}

// removeOwn removes the files that own accepts from dir, which ends with a slash. The directory of a volume goes with
// all that is in it, because its name is the volume's. Other programs' files and directories stay.
func removeOwn(ctx context.Context, b Bucket, dir string, own func(path string) bool) error {
	entries := map[string][]string{}
	err := b.List(ctx, dir, func(path string) error {
		entry, _, _ := strings.Cut(path[len(dir):], "/")
		entries[entry] = append(entries[entry], path)
		return nil
	})
	if err != nil {
		return err
	}
	var others, owned []string
	foreign := map[string]bool{}
	for entry, paths := range entries {
		if !slices.ContainsFunc(paths, own) && slices.ContainsFunc(paths, func(path string) bool { return !isSystemFile(path) }) {
			foreign[entry] = true
			continue
		}
		for _, path := range paths {
			if own(path) {
				owned = append(owned, path)
			} else {
				others = append(others, path)
			}
		}
	}
	slices.Sort(others)
	slices.Sort(owned)
	for _, path := range slices.Concat(others, owned) { // after an interruption, the directory is still recognised
		if err := b.Remove(ctx, path); err != nil {
			return err
		}
	}
	if d, ok := b.(*Dir); ok {
		return removeDirExcept(filepath.Join(d.path, dir), foreign)
	}
	return nil
}

func removeDirExcept(dir string, keep map[string]bool) error {
	if len(keep) == 0 {
		return os.RemoveAll(dir)
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if err == nil && !keep[e.Name()] {
			err = os.RemoveAll(filepath.Join(dir, e.Name()))
		}
	}
	return err
}

// OpenToCancel opens a repository for CancelConversion.
func OpenToCancel(ctx context.Context, b Bucket) (*Repo, error) {
	if err := checkCancellable(ctx, b); err != nil {
		return nil, err
	}
	return Open(ctx, b, false, nil)
}

func checkCancellable(ctx context.Context, b Bucket) error {
	rec, err := findRecord(ctx, b)
	if err == nil && rec.encrypted() {
		return status.Errorf(status.Conflict, "%s is already encrypted, which cannot be undone: to remove any unencrypted data that is left, run `cairn repo encrypt %s`", b, ids.ShellWord(b.String()))
	}
	if status.Of(err) == status.NotFound { // the conversion of an empty bucket
		return nil
	}
	return err
}

// CancelConversion removes what an unfinished conversion has written, so that tasks can use the unencrypted repository
// again. It needs no key, and can be repeated. The caller must hold the lock on the whole repository.
func (r *Repo) CancelConversion(ctx context.Context) error {
	b := r.raw()
	if err := checkCancellable(ctx, b); err != nil {
		return err
	}
	begun := map[string]bool{}
	if err := b.List(ctx, convertingDir, func(path string) error { begun[path[len(convertingDir):]] = true; return nil }); err != nil {
		return err
	}
	packs, err := r.names(ctx, dataDir, func(path string) bool { name := packAt(path); return name != "" && begun[name[:backupTagLength]] })
	if err == nil {
		err = (&sweepRun{r: r}).deleteFiles(ctx, packs)
	}
	for _, dir := range []string{sealedDir + "volumes/", sealedDir + "running/", sealedDir + damagedDir, sealedDir + receiptDir, sealedDir + familyDir, convertingDir} {
		if err == nil {
			err = removeAll(ctx, b, dir)
		}
	}
	if err != nil {
		return err
	}
	return b.Remove(ctx, nextName)
}

// undo cancels a conversion that has filled the storage, which would take no more backups.
func (c *Conversion) undo(ctx context.Context, full error) error {
	if err := c.Plain.CancelConversion(ctx); err != nil {
		return fmt.Errorf("%w; the encrypted copy could not be removed (%v): run `cairn repo encrypt %s --cancel`", full, err, ids.ShellWord(c.bucket.String()))
	}
	return fmt.Errorf("%s has no room for an encrypted copy of its backups, and is unencrypted as before: add space or delete backups, and try again: %w", c.bucket, full)
}
