package config

import (
	"path/filepath"

	"github.com/cairnstore/cairn/netplane/keyring"
)

// This file finds the metadata service from this machine's configuration files.

// SystemDir is the directory in which the systemd units expect this machine's configuration files.
const SystemDir = "/etc/cairn"

// MetaHere returns the metadata nodes of the cluster that this machine belongs to, or nil,
// according to the configuration files in a directory. Only root can read those files, because they
// contain keys; members of the group cairn get the node that runs on this machine.
func MetaHere(folder string) []string {
	var addrs []string
	var h Host
	if Load(filepath.Join(folder, "host.toml"), &h) == nil {
		addrs = h.MetaAddrs()
	}
	var m MetaNode
	if Load(filepath.Join(folder, "meta.toml"), &m) == nil && len(addrs) == 0 {
		addrs = Union(m.APIs())
	}
	if len(addrs) == 0 {
		return keyring.ForOperators()
	}
	return addrs
}
