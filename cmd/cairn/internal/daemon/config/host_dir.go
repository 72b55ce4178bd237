// This file creates a host's directory.

package config

import (
	"errors"
	"os"
	"path/filepath"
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
