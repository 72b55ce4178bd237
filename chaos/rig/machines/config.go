// This file reads and writes configuration files.

package machines

import (
	"os"
	"path/filepath"

	"github.com/BurntSushi/toml"
)

// Config holds the settings of a configuration file by their TOML keys. It is untyped because each
// release accepts different keys. An array of tables is a []map[string]any.
type Config map[string]any

// ReadConfig reads a configuration file.
func ReadConfig(file string) (c Config, err error) {
	_, err = toml.DecodeFile(file, &c)
	return c, err
}

// Write writes a configuration file, and creates its directory.
func (c Config) Write(file string) error {
	text, err := toml.Marshal(c)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return os.WriteFile(file, text, 0o600)
}

// EditConfig changes a configuration file. Its comments are lost.
func EditConfig(file string, edit func(Config)) error {
	c, err := ReadConfig(file)
	if err != nil {
		return err
	}
	edit(c)
	return c.Write(file)
}

// Peer is a metadata node's name and addresses.
type Peer struct{ ID, API, Raft string }

// MetaConfig returns the configuration of a founding metadata node of a cluster without
// authentication. peers includes self.
func MetaConfig(cluster, dir string, self Peer, peers []Peer) Config {
	var tables []map[string]any
	for _, p := range peers {
		tables = append(tables, map[string]any{"id": p.ID, "api": p.API, "raft": p.Raft})
	}
	return Config{"id": self.ID, "cluster": cluster, "dir": dir, "api": self.API, "raft": self.Raft, "peer": tables}
}
