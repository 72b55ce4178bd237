package config

import (
	"os"
	"path/filepath"
)

// KeysDir returns the directory in which Keys finds the node's identity, without writing to it.
func (c *MetaNode) KeysDir() string {
	inside := filepath.Join(c.Dir, "identity")
	if _, err := os.Stat(inside); c.Identity == "" && err == nil {
		return inside
	}
	return c.IdentityDir()
}
