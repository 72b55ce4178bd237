package mount

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	inventoryVersion = 1
	maxRemoved       = 256
)

// Inventory is disks.json in a host's directory. It records the cluster that the directory belongs
// to and the store that each path last held, which distinguishes a new disk from a missing one.
type Inventory struct {
	Version     int              `json:"version"`
	ClusterUUID string           `json:"clusterId,omitempty"`
	FormerUUID  string           `json:"formerClusterId,omitempty"` // before the cluster was restored from a backup without an id
	Paths       map[string]Entry `json:"paths"`                     // relative if inside the directory, so that it can be moved
	Removed     []string         `json:"removed,omitempty"`         // stores that were emptied and taken out, the oldest first

	dir   string
	saved []byte
}

// Entry is the host's record for one path. Stores are identified by their IDs in hex.
type Entry struct {
	Store string `json:"store,omitempty"`    // last used at this path
	New   string `json:"newStore,omitempty"` // created by this host and not yet registered

	Replaces string `json:"replaces,omitempty"` // the store that this disk was added to replace

	RefusedStore string `json:"refusedStore,omitempty"` // found but refused, for `cairn config check`
	Refusal      string `json:"refusal,omitempty"`      // the reason
}

func inventoryFile(dir string) string { return filepath.Join(dir, "disks.json") }

// LoadInventory reads the inventory of a host's directory. paths are the configured store paths, in
// order. It writes nothing.
func LoadInventory(dir string, paths []string) (*Inventory, error) {
	v := &Inventory{Version: inventoryVersion, Paths: map[string]Entry{}, dir: dir}
	b, err := os.ReadFile(inventoryFile(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return v, v.derive(paths)
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(b, v); err != nil || v.Paths == nil {
		return nil, status.Errorf(status.Corrupt, "%s is damaged: delete it, and the host rebuilds it from its stores", inventoryFile(dir))
	}
	if v.Version != inventoryVersion {
		return nil, status.Errorf(status.Unsupported, "%s has format version %d, but this cairn reads version %d: use the cairn that wrote it", inventoryFile(dir), v.Version, inventoryVersion)
	}
	v.saved = b
	return v, nil
}

// derive builds the inventory for a directory that an older release has used. A store that has a
// record is assigned to the path where it is found, or else to the path at its record's position.
func (v *Inventory) derive(paths []string) error {
	all, err := sightings(v.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	present := map[ids.StoreID]bool{}
	for _, path := range paths {
		d, err := Probe(path)
		if err != nil {
			continue // the host reports it
		}
		for _, s := range all {
			if s.store == d.Label.ID {
				present[s.store] = true
				v.Set(path, Entry{Store: s.store.String()})
			}
		}
	}
	for i, path := range paths {
		if s, ok := all[i+1]; ok && !present[s.store] {
			v.Set(path, Entry{Store: s.store.String()})
		}
	}
	return err
}

func (v *Inventory) key(path string) string {
	if rel, err := filepath.Rel(v.dir, path); err == nil && filepath.IsLocal(rel) {
		return rel
	}
	return filepath.Clean(path)
}

// Get returns the entry for a path.
func (v *Inventory) Get(path string) Entry { return v.Paths[v.key(path)] }

// lastStore returns the store that was last at a path or at an alias of it, or "" if there was
// none.
func (v *Inventory) lastStore(path string) string {
	if id := v.Get(path).Store; id != "" {
		return id
	}
	for _, other := range slices.Sorted(maps.Keys(v.Paths)) {
		id := v.Paths[other].Store
		if !filepath.IsAbs(other) {
			other = filepath.Join(v.dir, other)
		}
		if id != "" && SameDisk(path, other) {
			return id
		}
	}
	return ""
}

// Set changes the entry for a path. Call Save to persist it.
func (v *Inventory) Set(path string, e Entry) {
	if v.Paths[v.key(path)] = e; e == (Entry{}) {
		delete(v.Paths, v.key(path))
	}
}

// Created reports whether this host created a store and has not registered it yet.
func (v *Inventory) Created(id ids.StoreID) bool {
	for _, e := range v.Paths {
		if e.New == id.String() {
			return true
		}
	}
	return false
}

// SetRemoved records whether a store was emptied and taken out of the host. A metadata backup from before
// that still has replicas on it.
func (v *Inventory) SetRemoved(id ids.StoreID, removed bool) {
	if v.Removed = slices.DeleteFunc(v.Removed, func(s string) bool { return s == id.String() }); removed {
		v.Removed = append(v.Removed[max(0, len(v.Removed)+1-maxRemoved):], id.String())
	}
}

// Save writes the inventory durably if it has changed.
func (v *Inventory) Save() error {
	b, err := json.MarshalIndent(v, "", "  ")
	if b = append(b, '\n'); err != nil || bytes.Equal(b, v.saved) {
		return err
	}
	if err := linux.Replace(inventoryFile(v.dir), b); err != nil {
		return fmt.Errorf("write the list of the host's disks: %w", err)
	}
	v.saved = b
	return nil
}

// FormatCommand returns the command line that creates a store on a host's disk.
func FormatCommand(host, path string, erase bool) string {
	cmd := "cairn store format " + ids.ShellWord(path) + " --host " + host
	if erase {
		cmd += " --erase"
	}
	return "`" + cmd + "`"
}

// Check returns an error if the host cannot use what it found at a path, as far as that can be
// decided without the metadata. If it returns nil, the disk holds a store or the host has never had
// one there.
func (v *Inventory) Check(host, cluster, path string, d Disk) error {
	const renamed = "check whether the device names have changed (those in /dev/disk/by-id are stable)"
	had := v.lastStore(path)
	had = had[:min(8, len(had))]
	replace := "if the disk was replaced, run `cairn store replace " + had + " " + ids.ShellWord(path) + "`, or for an empty store " + FormatCommand(host, path, false) +
		"; if it was removed, run `cairn store drain` and `cairn store rm`"
	switch {
	case d.Content == NoDevice:
		return Refuse(status.NotFound, d.Detail, "connect the disk, and the host opens it without a restart; or correct `path`")
	case d.Content == NoFile && had != "":
		return Refuse(status.NotFound, fmt.Sprintf("the file of store %s is missing", had), "mount its file system, and the host opens it without a restart; "+replace)
	case d.Content == Blank && had != "":
		return Refuse(status.NotFound, fmt.Sprintf("store %s is missing, and the device is blank", had), renamed+"; "+replace)
	case d.Content == OtherData && d.Device && had != "":
		return Refuse(status.Corrupt, fmt.Sprintf("store %s is missing, and %s", had, d.Detail), renamed+"; to destroy the device's content and create a store, run "+FormatCommand(host, path, true))
	case d.Content == OtherData:
		return Refuse(status.Corrupt, d.Detail, "check `path`; to destroy its content and create a store, run "+FormatCommand(host, path, true))
	case d.Content == OneStore && d.Label.Cluster != cluster:
		return Foreign(host, path, fmt.Sprintf("store %s belongs to cluster %q, not to %q", d.Label.ID.Short(), d.Label.Cluster, cluster))
	}
	return nil
}

// Foreign returns the error for a store that belongs to another cluster.
func Foreign(host, path, why string) error {
	return Refuse(status.Conflict, why, "its data is untouched; to access it, restore the metadata of its cluster (`cairn meta restore`); to "+
		"destroy it and use the disk here, run "+FormatCommand(host, path, true))
}

// Twice returns the error for a store that the host also has at another path.
func Twice(id ids.StoreID, other string) error {
	return Refuse(status.Conflict, fmt.Sprintf("store %s is also at %s: this is the same disk under another name, or a copy", id.Short(), other), "remove one of the two from the configuration")
}
