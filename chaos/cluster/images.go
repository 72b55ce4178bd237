// This file takes a node's disks back in time.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// SaveMachine copies a node's directory and its stores, as a hypervisor's snapshot would. A running node is
// frozen meanwhile. restore needs the node stopped, and works once, until the next SaveMachine of that node.
func (c *Cluster) SaveMachine(ctx context.Context, name string) (restore func() error, err error) {
	return c.saveFiles(ctx, name, "machine", func(n nodeConfig) []string { return append(n.storeFiles(), n.systemFiles()...) })
}

// SaveSystemDisk is like SaveMachine, but leaves out the stores, which keep their later data.
func (c *Cluster) SaveSystemDisk(ctx context.Context, name string) (restore func() error, err error) {
	return c.saveFiles(ctx, name, "system", nodeConfig.systemFiles)
}

// storeFiles lists the regular files behind the stores.
func (n nodeConfig) storeFiles() (files []string) {
	for _, path := range n.storePaths() {
		file, _ := filepath.EvalSymlinks(path) // "" for a lost disk
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			files = append(files, file)
		}
	}
	return files
}

// systemFiles lists what a node keeps in its directory, other than its stores and its configuration.
func (n nodeConfig) systemFiles() []string {
	others := append(n.storePaths(), n.file)
	return slices.DeleteFunc(n.matching("*"), func(path string) bool {
		return slices.ContainsFunc(others, func(other string) bool { return other == path || strings.HasPrefix(other, path+"/") })
	})
}

func (n nodeConfig) matching(pattern string) []string {
	paths, _ := fs.Glob(os.DirFS(n.Dir), pattern) // the patterns are valid
	for i, path := range paths {
		paths[i] = filepath.Join(n.Dir, path)
	}
	return paths
}

// saveFiles copies the files that list returns. restore also removes those that were created since.
func (c *Cluster) saveFiles(ctx context.Context, name, kind string, list func(nodeConfig) []string) (restore func() error, err error) {
	n, err := c.configOf(name)
	image := filepath.Join(c.run(), name+"."+kind+"-image")
	if err = errors.Join(err, os.RemoveAll(image), os.MkdirAll(image, 0o700)); err != nil {
		return nil, err
	}
	var saved []string
	err = c.frozen(ctx, name, func() (err error) {
		saved = list(n)
		for i, path := range saved {
			err = errors.Join(err, machines.CopyTree(ctx, path, filepath.Join(image, fmt.Sprint(i))))
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("cannot copy the files of %s: %w", name, err)
	}
	return func() (err error) {
		for _, path := range list(n) {
			err = errors.Join(err, os.RemoveAll(path))
		}
		for i, path := range saved { // the image may be on another file system
			_, moveErr := machines.Run(context.WithoutCancel(ctx), "mv", "--no-target-directory", filepath.Join(image, fmt.Sprint(i)), path)
			err = errors.Join(err, moveErr)
		}
		return errors.Join(err, os.RemoveAll(image))
	}, nil
}

// rollback copies the disks of a host that is stopped for that, and undo restores the copies. With machine, it
// includes the index pages and the record by which a host detects an outdated disk.
func (c *Cluster) rollback(ctx context.Context, host string, machine bool) (undo func() error, err error) {
	restore, err := c.restartWith(host, func() (func() error, error) {
		return c.saveFiles(ctx, host, "stores", func(n nodeConfig) []string {
			if machine {
				return slices.Concat(n.storeFiles(), n.matching("pages-[0-9]*"), n.matching("seen-[0-9]*"))
			}
			return n.storeFiles()
		})
	})
	if restore == nil {
		return nil, err
	}
	return func() error { return c.stopped(host, restore) }, err
}

// rollbackSystem copies a node's system disk, and undo reboots its machine from the copy.
func (c *Cluster) rollbackSystem(ctx context.Context, name string) (undo func() error, err error) {
	restore, err := c.SaveSystemDisk(ctx, name)
	if err != nil {
		return nil, err
	}
	return func() error {
		return c.whenSpare(ctx, name, func() error { return c.rebootWith(name, restore) })
	}, nil
}
