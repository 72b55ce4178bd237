package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file lists and checks a host's configured disks.

// StorePaths returns the paths of the host's disks, in order.
func (c *Host) StorePaths() (paths []string) {
	for _, s := range c.Stores {
		paths = append(paths, s.Path)
	}
	return paths
}

// Inventory reads what the host's directory records about its disks.
func (c *Host) Inventory() (*mount.Inventory, error) {
	return mount.LoadInventory(c.Dir, c.StorePaths())
}

// probeWait limits the wait for disks, which may hang.
const probeWait = 10 * time.Second

// probeStores probes all disks at once. It returns a function for each that waits for the result.
func (c *Host) probeStores() (results []func() (mount.Disk, error)) {
	for _, s := range c.Stores {
		var d mount.Disk
		var err error
		ctx, done := context.WithTimeout(context.Background(), probeWait)
		go func() { defer done(); d, err = mount.Probe(s.Path) }()
		results = append(results, func() (mount.Disk, error) {
			if <-ctx.Done(); ctx.Err() == context.DeadlineExceeded {
				return mount.Disk{}, mount.Refuse(status.Unavailable, "the disk does not respond", "check the kernel log, the cable and the controller")
			}
			return d, err
		})
	}
	return results
}

// DiskProblems lists each disk that the host could not use on this machine, with the reason. It
// changes nothing, and the host may be running.
func (c *Host) DiskProblems() (out []string) {
	inventory, err := c.Inventory()
	if err != nil {
		return []string{err.Error()}
	}
	stores := map[ids.StoreID]string{} // the first path of each store id
	left := map[uint64]uint64{}        // free space of each file system after the stores that are still to be created
	probes := c.probeStores()
	for i, s := range c.Stores {
		d, err := probes[i]()
		if err == nil && d.Content == mount.NoDevice {
			out = append(out, fmt.Sprintf("it has no device %s (%s)", s.Path, d.Detail))
			continue
		}
		if err = cmp.Or(err, sameDisk(s.Path, c.Stores[:i]), inventory.Check(c.Name, c.Cluster, s.Path, d)); err == nil {
			switch e := inventory.Get(s.Path); {
			case d.Content == mount.NoFile:
				err = cmp.Or(roomFor(s, left), c.directoryFor(s))
			case d.Content != mount.OneStore:
			case e.RefusedStore == d.Label.ID.String():
				err = fmt.Errorf("the host did not use it at its last attempt: %s", e.Refusal)
			case stores[d.Label.ID] != "":
				err = mount.Twice(d.Label.ID, stores[d.Label.ID])
			case d.Label.ClusterUUID != "" && inventory.ClusterUUID != "" && d.Label.ClusterUUID != inventory.ClusterUUID:
				err = mount.Foreign(c.Name, s.Path, "it belongs to another cluster, with id "+d.Label.ClusterUUID)
			default:
				stores[d.Label.ID] = s.Path
			}
		}
		if err != nil {
			out = append(out, fmt.Sprintf("store %s: %v", s.Path, err))
		}
	}
	return out
}

// sameDisk refuses a path that leads to the same file or device as an earlier one.
func sameDisk(path string, earlier []Store) error {
	for _, o := range earlier {
		if mount.SameDisk(path, o.Path) {
			return status.Errorf(status.Conflict, "it is the same disk as %s: remove one of the two from the configuration", o.Path)
		}
	}
	return nil
}

// roomFor returns why a store file could not be created, and subtracts its size from left.
func roomFor(s Store, left map[uint64]uint64) error {
	size := cmp.Or(s.SizeBytes, DefaultStoreSize)
	err := mount.CanCreate(s.Path, size, s.Thin)
	if err == nil {
		_, err = store.Format{}.Capacity(int64(size)) // it may be too small
	}
	if !s.Thin && status.Of(err) != status.Unsupported {
		dir, disk, free := diskOf(s.Path)
		if _, ok := left[disk]; ok {
			free = left[disk]
		}
		if left[disk] = free - min(free, size); size > free {
			return status.Errorf(status.NoSpace, "it needs %s, and %s has %s free for it: use a smaller size or a larger disk", ids.FormatSize(size), dir, ids.FormatSize(free))
		}
	}
	return err
}

// directoryFor refuses a store file whose directory is missing, unless the host creates that
// directory as a parent of its own.
func (c *Host) directoryFor(s Store) error {
	dir := filepath.Dir(s.Path)
	if rel, err := filepath.Rel(dir, c.Dir); err == nil && filepath.IsLocal(rel) {
		return nil
	}
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		return mount.ErrNoDirectory
	}
	return nil
}

// IdentityDir returns the directory, normally outside the data directory, that holds the node's
// identity.
func (c *MetaNode) IdentityDir() string {
	return cmp.Or(c.Identity, filepath.Join(filepath.Dir(filepath.Clean(c.Dir)), "identity", c.ID))
}
