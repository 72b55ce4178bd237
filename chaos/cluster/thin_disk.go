// This file makes the kernel's writeback of a store fail.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/cairnstore/cairn/chaos/rig/lun"
	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// thinDiskBytes limits the data of a store that is moved to a ThinDisk.
const thinDiskBytes = 4 << 30

// A ThinDisk holds one store, on ext4 on a thinly provisioned device. While the device's pool is full, syncs
// fail in the kernel, which keeps the unwritten pages in its cache as if they were clean.
type ThinDisk struct {
	lun   *lun.LUN
	file  string // where the store was; a link meanwhile
	close func() error
}

// MoveToThinDisk moves the store at a path of a stopped host to a new ThinDisk. It needs root, loop devices
// and Isolate. Close removes the disk with the store, unless that was moved back.
func (c *Cluster) MoveToThinDisk(ctx context.Context, host, path string) (*ThinDisk, error) {
	file, err := c.storeFile(host, path)
	if err = errors.Join(err, lun.Available()); err != nil {
		return nil, err
	}
	dir := filepath.Join(c.run(), host+"."+filepath.Base(path)+".thin")
	l, err := lun.New(dir, thinDiskBytes)
	if err != nil {
		return nil, fmt.Errorf("cannot create a thin disk for %s: %w", host, err)
	}
	// Removing the mount points ends the mounts' copies in the namespaces of other nodes.
	d := &ThinDisk{lun: l, file: file, close: sync.OnceValue(func() error { return errors.Join(l.Close(), os.RemoveAll(dir)) })}
	if err := machines.CopyTree(ctx, file, d.store()); err != nil {
		return nil, errors.Join(err, d.close())
	}
	c.closeLater(d.close)
	return d, errors.Join(os.Remove(file), os.Symlink(d.store(), file))
}

func (d *ThinDisk) store() string { return filepath.Join(d.lun.Dir(), "store") }

// Fill exhausts the pool, so that the writeback of new blocks fails.
func (d *ThinDisk) Fill() error { return d.lun.Fill() }

// Free lets writes succeed again.
func (d *ThinDisk) Free() error { return d.lun.Free() }

// MoveBack returns the store to its path, without the pages that never reached the device, and removes the
// disk. The host must be stopped.
func (d *ThinDisk) MoveBack(ctx context.Context) error {
	if err := errors.Join(lun.DropCache(d.store()), os.Remove(d.file), machines.CopyTree(ctx, d.store(), d.file)); err != nil {
		return err
	}
	return d.close()
}

// failWriteback fills the pool under a running host. Its undo starts the host once while the kernel still
// has the unwritten pages, which the host must not trust, and once without them.
func (c *Cluster) failWriteback(ctx context.Context, host, path string) (undo func() error, err error) {
	var d *ThinDisk
	err = c.stopped(host, func() (err error) {
		d, err = c.MoveToThinDisk(ctx, host, path)
		return err
	})
	if err != nil {
		return nil, err
	}
	undo = func() error {
		err := errors.Join(c.whileDown(host, c.Kill, d.Free), c.awaitStore(ctx, host, path))
		return errors.Join(err, c.stopped(host, func() error { return d.MoveBack(ctx) }))
	}
	if err := c.awaitStore(ctx, host, path); err != nil {
		return undo, err
	}
	return undo, d.Fill()
}

// awaitStore waits until a host itself reports that it has opened the store at a path.
func (c *Cluster) awaitStore(ctx context.Context, host, path string) error {
	ctx, cancel := context.WithTimeout(ctx, repairMaxWait)
	defer cancel()
	return c.Await(ctx, host+" has opened "+path, func(ctx context.Context) (bool, string, error) {
		stores, err := c.Stores(ctx, host)
		for _, s := range stores {
			var shown struct{ Path, Kind string } // without its host, a store has no kind
			if err = c.Query(ctx, &shown, "store", "show", s.ID); err == nil && shown.Path == path && shown.Kind != "" {
				return true, "", nil
			}
		}
		return false, fmt.Sprintf("%+v", stores), err
	})
}
