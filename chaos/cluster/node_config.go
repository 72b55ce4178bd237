// This file finds a node's files and addresses in its configuration, so that faults treat the nodes of
// `cairn up` and added daemons alike.

package cluster

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// nodeConfig has the settings of a host or a metadata node that faults need.
type nodeConfig struct {
	Dir    string
	Stores []struct{ Path string }       `toml:"store"`
	Keys   []struct{ Name, File string } `toml:"key"`

	API, Raft, Data, Control, Guard, HTTP, Metrics string

	file string
}

func (c *Cluster) configFile(name string) string {
	if d := c.Daemon(name); d != nil {
		return d.Config
	}
	return filepath.Join(c.Dir(), name, "config.toml")
}

func (c *Cluster) configOf(name string) (nodeConfig, error) {
	n := nodeConfig{file: c.configFile(name)}
	if _, err := toml.DecodeFile(n.file, &n); err != nil {
		return n, fmt.Errorf("cannot read the configuration of %s: %w", name, err)
	}
	return n, nil
}

func (n nodeConfig) storePaths() (paths []string) {
	for _, s := range n.Stores {
		paths = append(paths, s.Path)
	}
	return paths
}

func (n nodeConfig) listens() ([]netip.AddrPort, error) {
	return loopbackAddrs(n.file, n.API, n.Raft, n.Data, n.Control, n.Guard, n.HTTP, n.Metrics)
}

// loopbackAddrs parses the addresses from a file that are not empty.
func loopbackAddrs(file string, texts ...string) (addrs []netip.AddrPort, _ error) {
	for _, text := range slices.DeleteFunc(texts, func(text string) bool { return text == "" }) {
		a, err := netip.ParseAddrPort(text)
		if err != nil || !a.Addr().Is4() || !a.Addr().IsLoopback() {
			return nil, status.Errorf(status.Invalid, "%s: faults of networks would miss the address %q: use one of the form 127.X.Y.Z:PORT", file, text)
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

// editText changes a configuration file, and keeps its comments.
func editText(file string, edit func(string) string) error {
	old, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if text := edit(string(old)); text != string(old) {
		return linux.Replace(file, []byte(text))
	}
	return nil
}

// storeFile returns the file behind the path of one of a host's stores. It refuses block devices.
func (c *Cluster) storeFile(host, path string) (string, error) {
	n, err := c.configOf(host)
	if err != nil {
		return "", err
	}
	if !slices.Contains(n.storePaths(), path) {
		return "", status.Errorf(status.Invalid, "%s has no store at %s: use one of %v", host, path, n.storePaths())
	}
	if info, err := os.Stat(path); err != nil {
		return "", err
	} else if !info.Mode().IsRegular() {
		return "", status.Errorf(status.Unsupported, "this fault needs a store in a file, and %s of %s is a device", path, host)
	}
	return filepath.EvalSymlinks(path) // a store that is kept off the system disk has a link
}
