// This file keeps what a machine knows about addresses beyond its configuration. All of it is
// advisory: a file that is missing or damaged counts as empty, and earlier releases ignore it.

package config

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/internal/linux"
)

func readAdvisory[T any](path string) (none T) {
	var v T
	if b, err := os.ReadFile(path); err != nil || json.Unmarshal(b, &v) != nil {
		return none
	}
	return v
}

func writeAdvisory(path string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return linux.Replace(path, append(b, '\n'))
}

// Union returns the addresses of all lists in order, each once.
func Union(lists ...[]string) (all []string) {
	for _, a := range slices.Concat(lists...) {
		if a != "" && !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	return all
}

// learnedMeta holds the addresses of the metadata nodes that a host found through the configured ones.
type learnedMeta struct {
	Configured []string `json:"configured"`
	Current    []string `json:"current"`
}

func (c *Host) learnedMetaFile() string { return filepath.Join(c.Dir, "meta-addresses.json") }

// SaveLearnedMeta records the current addresses of the metadata nodes.
func (c *Host) SaveLearnedMeta(current []string) error {
	return writeAdvisory(c.learnedMetaFile(), learnedMeta{c.Meta, current})
}

// LearnedMeta returns the recorded addresses. It returns none if the configuration has since been
// pointed at a node that the host did not know, as after a restore on other machines.
func (c *Host) LearnedMeta() []string {
	l := readAdvisory[learnedMeta](c.learnedMetaFile())
	if known := Union(l.Configured, l.Current); len(Union(known, c.Meta)) > len(known) {
		return nil
	}
	return l.Current
}

// MetaAddrs returns the addresses at which to look for the metadata nodes, the most recent first.
func (c *Host) MetaAddrs() []string { return Union(c.LearnedMeta(), c.Meta) }

// hostMove holds the control addresses of a running host that is about to restart at a new one.
type hostMove struct {
	From string `json:"from"`
	To   string `json:"to"`
}

func (c *Host) moveFile() string { return filepath.Join(c.Dir, "move.json") }

// AnnounceMove records that the host that runs in this directory will restart at another address.
func (c *Host) AnnounceMove(from, to string) error {
	return writeAdvisory(c.moveFile(), hostMove{from, to})
}

// MovingFrom returns the control address of a host that has yet to restart at the configured one, or "".
func (c *Host) MovingFrom() string {
	if m := readAdvisory[hostMove](c.moveFile()); m.To == c.Control {
		return m.From
	}
	return ""
}

// TakeMove reports, once, whether the previous process in this directory was the host at a control
// address. In that case this machine is not a clone of a host that still runs there.
func (c *Host) TakeMove(control string) bool {
	return readAdvisory[hostMove](c.moveFile()) == hostMove{control, c.Control} && os.Remove(c.moveFile()) == nil
}

// NodeMove helps a metadata node and its cluster find each other after a change of address.
type NodeMove struct {
	// Former is the API address that the node had as the cluster's only one. No other node can tell
	// clients the new address, so it keeps answering there.
	Former string   `json:"former,omitempty"`
	Nodes  []string `json:"nodes,omitempty"` // API addresses at which to look for the other nodes
}

func (c *MetaNode) moveFile() string { return filepath.Join(c.Dir, "move.json") }

// Move returns what SaveMove has recorded.
func (c *MetaNode) Move() NodeMove { return readAdvisory[NodeMove](c.moveFile()) }

// SaveMove records a move for the node's next starts.
func (c *MetaNode) SaveMove(m NodeMove) error { return writeAdvisory(c.moveFile(), m) }
