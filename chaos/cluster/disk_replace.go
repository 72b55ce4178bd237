// This file replaces a host's disks with empty ones.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// Store is a row of `cairn store ls`.
type Store struct {
	ID      string `json:"id"`
	Host    string `json:"host"`
	Path    string `json:"path"`
	State   string `json:"state"`
	Retired bool   `json:"retired"`
}

// Stores lists the stores of a host, or of all hosts if host is "".
func (c *Cluster) Stores(ctx context.Context, host string) (out []Store, err error) {
	if err := c.Query(ctx, &out, "store", "ls"); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(out, func(s Store) bool { return host != "" && s.Host != host }), nil
}

// WaitStores waits until the cluster has n stores, and all of them are ok.
func (c *Cluster) WaitStores(ctx context.Context, n int) error {
	return c.Await(ctx, "all stores are ok", func(ctx context.Context) (bool, string, error) {
		stores, err := c.Stores(ctx, "")
		return len(stores) == n && !slices.ContainsFunc(stores, func(s Store) bool { return s.State != "ok" }), fmt.Sprintf("%+v", stores), err
	})
}

// StoreFiles lists the files of a host's stores.
func (c *Cluster) StoreFiles(host string) ([]string, error) {
	if c.Daemon(host) != nil {
		n, err := c.configOf(host)
		return n.storePaths(), err
	}
	return filepath.Glob(filepath.Join(c.Dir(), host, "store-[0-9]*"))
}

// wipe replaces a host's disks with empty ones, as an administrator would.
func (c *Cluster) wipe(ctx context.Context, host string) error {
	old, err := c.Stores(ctx, host)
	if err != nil {
		return status.Errorf(status.Unavailable, "cannot list its stores: %w", err)
	}
	return c.replaceStores(context.WithoutCancel(ctx), host, old)
}

// replaceStores takes the old stores out of a host and of the cluster, and creates new ones at their paths.
func (c *Cluster) replaceStores(ctx context.Context, host string, old []Store) error {
	n, err := c.configOf(host)
	if err != nil {
		return err
	}
	files := n.storePaths()
	err = c.stopped(host, func() (err error) {
		for _, f := range files {
			if info, statErr := os.Stat(f); statErr == nil && !info.Mode().IsRegular() {
				return status.Errorf(status.Unsupported, "this fault needs stores in files, and %s of %s is a device", f, host)
			}
			err = errors.Join(err, os.RemoveAll(f))
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := c.format(ctx, host, files); err != nil {
		return err
	}
	if c.Daemon(host) == nil && (c.cfg.Disks.Used || c.cfg.BreaksSystemDisks()) {
		if err := c.stopped(host, func() error { return c.setUpStores(host) }); err != nil {
			return err
		}
	}
	return c.forget(ctx, host, old)
}

// format has a host create new stores in place of the removed ones.
func (c *Cluster) format(ctx context.Context, host string, files []string) error {
	ctx, cancel := context.WithTimeout(ctx, repairMaxWait)
	defer cancel()
	for _, f := range files {
		err := c.Await(ctx, f+" is a new store", func(ctx context.Context) (bool, string, error) {
			if _, err := os.Stat(f); err == nil { // a reply was lost
				return true, "", nil
			}
			_, err := c.Cairn(ctx, "store", "format", f, "--host", host)
			return err == nil, "", err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// forget removes the replaced stores from the cluster once the new ones have registered.
func (c *Cluster) forget(ctx context.Context, host string, old []Store) error {
	ctx, cancel := context.WithTimeout(ctx, repairMaxWait)
	defer cancel()
	was := func(s Store) bool {
		return slices.ContainsFunc(old, func(o Store) bool { return o.ID == s.ID })
	}
	err := c.Await(ctx, host+" has new stores", func(ctx context.Context) (bool, string, error) {
		now, err := c.Stores(ctx, host)
		return len(now) >= 2*len(old), fmt.Sprintf("%+v", now), err
	})
	for _, s := range old {
		if err != nil || !was(s) {
			return err
		}
		for _, do := range []string{"retire", "rm"} {
			err = errors.Join(err, c.Await(ctx, "store "+s.ID+" is gone", func(ctx context.Context) (bool, string, error) {
				_, err := c.Cairn(ctx, "store", do, s.ID)
				return err == nil, "", err
			}))
		}
	}
	return err
}
