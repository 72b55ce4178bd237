// This file takes disks and keys away from a host, or mixes them up.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

// HideDisk takes the store at a path away from a stopped host. restore brings it back, also after the
// host has started. Meanwhile the path leads to nothing or, if instead is not "", to another disk:
// "blank" has only zeros, "foreign" has unknown data, and "shrunk" is the store's first half.
func (c *Cluster) HideDisk(ctx context.Context, host, path, instead string) (restore func() error, err error) {
	file, err := c.storeFile(host, path)
	if err != nil {
		return nil, err
	}
	away, restore, err := hide(file)
	if err != nil || instead == "" {
		return restore, err
	}
	if err := writeWrongDisk(ctx, instead, away, file); err != nil {
		return nil, errors.Join(err, restore())
	}
	return restore, nil
}

func hide(file string) (away string, restore func() error, err error) {
	away = filepath.Join(filepath.Dir(file), "hidden-"+filepath.Base(file))
	if err := os.Rename(file, away); err != nil {
		return "", nil, err
	}
	return away, func() error { return os.Rename(away, file) }, nil
}

func writeWrongDisk(ctx context.Context, kind, original, file string) error {
	info, err := os.Stat(original)
	if err != nil {
		return err
	}
	switch kind {
	case "shrunk":
		return errors.Join(machines.CopyTree(ctx, original, file), os.Truncate(file, info.Size()/2))
	case "foreign":
		return errors.Join(os.WriteFile(file, junk(), 0o600), os.Truncate(file, info.Size()))
	case "blank":
		return errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, info.Size()))
	}
	return status.Errorf(status.Invalid, "%q is not a valid kind of disk: use blank, foreign or shrunk", kind)
}

// DeleteDisk deletes the file of the store at a path. A running host keeps it open, and loses it when it stops.
func (c *Cluster) DeleteDisk(host, path string) error {
	file, err := c.storeFile(host, path)
	if err != nil {
		return err
	}
	return os.Remove(file)
}

// SwapDisks gives two stores of a stopped host each other's paths, as if the kernel had found the disks in
// another order.
func (c *Cluster) SwapDisks(host, path, otherPath string) error {
	file, err := c.storeFile(host, path)
	other, otherErr := c.storeFile(host, otherPath)
	if err := cmp.Or(err, otherErr); err != nil {
		return err
	}
	away, restore, err := hide(file)
	if err != nil {
		return err
	}
	if err := os.Rename(other, file); err != nil {
		return errors.Join(err, restore())
	}
	return os.Rename(away, other)
}

// HideKey takes the file of an encryption key away from a stopped host. restore brings it back, also after
// the host has started. Added hosts that share the file lose it too.
func (c *Cluster) HideKey(host, key string) (restore func() error, err error) {
	n, err := c.configOf(host)
	if err != nil {
		return nil, err
	}
	for _, k := range n.Keys {
		if k.Name != key {
			continue
		}
		if own := filepath.Join(c.run(), host+"."+key+".key"); c.Daemon(host) == nil && k.File != own { // the hosts of `cairn up` share one file
			useOwn := func(text string) string { return strings.ReplaceAll(text, k.File, own) }
			if err := errors.Join(os.RemoveAll(own), os.Link(k.File, own), editText(n.file, useOwn)); err != nil {
				return nil, err
			}
			k.File = own
		}
		_, restore, err = hide(k.File)
		return restore, err
	}
	return nil, status.Errorf(status.Invalid, "%s has no encryption key named %q", host, key)
}
