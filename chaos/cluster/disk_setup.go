// This file gives a new cluster the disks that its configuration asks for.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/proto/status"
)

const systemDiskBytes = 1 << 30

// setUpDisks changes the disks of a cluster that has no clients yet. If system disks will fail, each node's
// directory moves to a disk of its own.
func (c *Cluster) setUpDisks(ctx context.Context) error {
	hosts, want, system := c.Names(fault.KindHost), c.cfg.Disks, c.cfg.BreaksSystemDisks()
	for _, host := range hosts {
		if want.NoDiscard {
			if err := c.disks.IgnoreDiscards(host); err != nil {
				return err
			}
		}
	}
	if !system && !want.Used {
		return nil
	}
	if err := c.Down(); err != nil {
		return err
	}
	for _, host := range hosts {
		if err := c.setUpStores(host); err != nil {
			return err
		}
	}
	for _, name := range c.nodeNames() {
		if system {
			if err := c.MountSystemDisk(ctx, name); err != nil {
				return err
			}
		}
	}
	return c.Up(ctx)
}

// MountSystemDisk moves the directory of a stopped node to a disk of its own, unless it has one. Break can then
// inject the faults of system disks. Close removes the disk with its contents. It needs root and Isolate.
// If Config.Faults has such a fault, every node gets its disk when it first starts.
func (c *Cluster) MountSystemDisk(ctx context.Context, name string) error {
	if c.systemDisk(name) != nil {
		return nil
	}
	dir, err := c.systemDir(name)
	if err != nil {
		return err
	}
	d, err := sick.MountSystemDisk(ctx, dir, filepath.Join(c.run(), name+".system"), systemDiskBytes)
	if err != nil {
		return fmt.Errorf("cannot create the system disk of %s: %w", name, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.system[name], c.closers = d, append(c.closers, d.Close)
	return nil
}

// systemDisk returns nil if a node has no disk of its own.
func (c *Cluster) systemDisk(name string) *sick.SystemDisk {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.system[name]
}

func (c *Cluster) systemDir(name string) (string, error) {
	n, err := c.configOf(name)
	d := c.Daemon(name)
	if err != nil || d == nil {
		return n.Dir, err
	}
	dir := filepath.Clean(cmp.Or(d.SystemDir, n.Dir))
	if !filepath.IsAbs(dir) || strings.HasPrefix(c.run(), dir+"/") {
		return "", status.Errorf(status.Invalid, "%s needs a directory of its own, with an absolute path, for its system disk: change dir in %s", name, n.file)
	}
	for _, path := range n.storePaths() {
		if strings.HasPrefix(path, dir+"/") {
			return "", status.Errorf(status.Invalid, "faults of the system disk of %s would also hit its store %s: move that out of %s", name, path, dir)
		}
	}
	return dir, nil
}

// setUpStores fills a stopped host's new stores with old data, and keeps them off its system disk.
func (c *Cluster) setUpStores(host string) error {
	files, err := c.StoreFiles(host)
	for _, f := range files {
		if c.cfg.BreaksSystemDisks() {
			moved := filepath.Join(c.run(), host+"."+filepath.Base(f))
			if err := machines.CopyTree(context.Background(), f, moved); err != nil {
				return err
			}
			err = errors.Join(err, os.Remove(f), os.Symlink(moved, f))
		}
		if c.cfg.Disks.Used {
			err = errors.Join(err, sick.WriteOldData(f))
		}
	}
	return err
}
