// This file gives a new cluster the disks that its configuration asks for.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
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
	if system {
		c.system = map[string]*sick.SystemDisk{}
	} else if !c.cfg.Disks.Used {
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
	for _, name := range append(hosts, c.Names(fault.KindMeta)...) {
		if system {
			d, err := sick.MountSystemDisk(ctx, filepath.Join(c.Dir(), name), filepath.Join(c.run(), name+".system"), systemDiskBytes)
			if err != nil {
				return fmt.Errorf("cannot create the system disk of %s: %w", name, err)
			}
			c.system[name] = d
		}
	}
	return c.Up(ctx)
}

// setUpStores fills a stopped host's new stores with old data, and keeps them off its system disk.
func (c *Cluster) setUpStores(host string) error {
	files, err := c.StoreFiles(host)
	for _, f := range files {
		if c.system != nil {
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
