// This file creates a host's directory, and knows which names in it are taken.

package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
)

// MakeDir creates the host's directory and its missing parents. If the NBD socket is meant for other
// users, they may pass through the new directories whatever the umask is.
func (c *Host) MakeDir() error {
	var missing []string
	for dir := filepath.Clean(c.Dir); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
			missing = append(missing, dir)
		}
	}
	if err := os.MkdirAll(c.Dir, 0o755); err != nil || c.NBDOwner+c.NBDGroup+c.NBDMode == "" {
		return err
	}
	for _, dir := range missing {
		st, err := os.Stat(dir)
		if err != nil {
			return err
		}
		if err := os.Chmod(dir, st.Mode()|0o011); err != nil {
			return err
		}
	}
	return nil
}

// ownName matches the entries of a host's directory that the host or its fencing agent may create,
// replace or delete, including temporary files and rotated logs.
var ownName = lazy.Regexp(`^(lock|name|gate|identity|devices|network|vm|(pages|seen)-\d+|clone-of-.*|.*\.(json|log|sock))(\.new|\.1)?$`)

// Reserves reports whether the host needs a path in its directory for itself, now or later.
func (c *Host) Reserves(path string) bool {
	rel, err := filepath.Rel(resolved(c.Dir), resolved(path))
	first, _, _ := strings.Cut(rel, "/")
	return err == nil && ownName().MatchString(first)
}

// resolved returns an absolute path without symbolic links, as far as it exists.
func resolved(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		return real
	}
	if dir := filepath.Dir(path); dir != path {
		return filepath.Join(resolved(dir), filepath.Base(path))
	}
	return path
}
