package config

import (
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

// Network is the [network] section of a host's configuration.
type Network struct {
	Topology string `toml:"topology"` // file that describes the whole network, the same on every host; "" if cairn does not manage routes
	Node     string `toml:"node"`     // this host's name in the topology; defaults to the host's name
	DSCP     int    `toml:"dscp"`     // DSCP class of storage traffic, 0 to 63

	Top   topology.Topology `toml:"-"`
	Names []string          `toml:"-"` // names of the paths, in the order of data
}

// LoadTopology reads a topology file. Errors name the field.
func LoadTopology(path string) (t topology.Topology, err error) {
	if err := Load(path, &t); err != nil {
		return t, err
	}
	if t, err = t.Normal(); err != nil {
		return t, status.Errorf(status.Invalid, "network file %s: %w", path, err)
	}
	if err := t.CheckWanted(); err != nil {
		return t, status.Errorf(status.Invalid, "network file %s: %w", path, err)
	}
	return t, nil
}
