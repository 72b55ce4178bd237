package cell

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// This file creates scratch directories and removes orphaned ones.

// scratch is the name prefix of scratch directories. It is short because they hold Unix sockets,
// whose paths are limited to 107 bytes.
const scratch = "cairn-run-"

// Scratch creates a directory for a run; remove deletes it. It first removes the directories of
// killed runs, which it recognises by their unheld lock.
func Scratch() (dir string, remove func() error, err error) {
	old, err := filepath.Glob(filepath.Join(os.TempDir(), scratch+"*"))
	if err != nil {
		return "", nil, err
	}
	for _, d := range old {
		if err := removeOrphan(d); err != nil {
			return "", nil, err
		}
	}
	if dir, err = os.MkdirTemp("", scratch); err != nil {
		return "", nil, fmt.Errorf("cannot create a directory for the run: %w", err)
	}
	lock, err := linux.LockFile(filepath.Join(dir, "lock"))
	if err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	return dir, func() error { return errors.Join(removeAll(dir), lock.Close()) }, nil
}

// removeOrphan removes a scratch directory if its run is gone.
func removeOrphan(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "lock")); err != nil {
		if st, err := os.Stat(dir); err != nil || time.Since(st.ModTime()) < time.Minute {
			return nil // its run is just starting or ending
		}
	}
	lock, err := linux.LockFile(filepath.Join(dir, "lock"))
	switch {
	case status.Of(err) == status.Held, errors.Is(err, os.ErrPermission), errors.Is(err, os.ErrNotExist):
		return nil // in use, owned by another user, or just removed
	case err != nil:
		return err
	}
	return errors.Join(removeAll(dir), lock.Close())
}

// removeAll removes the lock file last, so that the next run still recognises the directory if this
// process is killed midway.
func removeAll(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() != "lock" {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return errors.Join(err, os.RemoveAll(dir))
}
