// This file runs daemons from the caller's configuration files, in place of `cairn up` or beside it.
// The daemons have the same pid and hold files as its nodes, so the same code injects their faults.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Add makes a daemon part of the cluster, which may be running, and returns it. It does not start the daemon.
//
// If Config.Faults needs isolation, the daemon gets a network and a clock of its own, and must listen on
// addresses of the form 127.X.Y.Z:PORT. Faults that restart it need Supervise.
func (c *Cluster) Add(d *Daemon) *Daemon {
	c.withDefaults(d).cluster = c
	c.mu.Lock()
	defer c.mu.Unlock()
	c.added = append(c.added, d)
	return d
}

func (c *Cluster) withDefaults(d *Daemon) *Daemon {
	kind, _, _ := strings.Cut(d.Name, "-")
	if d.Name != d.node() {
		kind = "guard"
	}
	d.Kind, d.Program = cmp.Or(d.Kind, kind), cmp.Or(d.Program, c.cfg.Bin)
	d.Config = cmp.Or(d.Config, filepath.Join(c.Dir(), d.node()+".toml"))
	d.Log = cmp.Or(d.Log, filepath.Join(c.Dir(), "log", d.Name+".log"))
	d.moreEnv, d.run = c.cfg.Env, c.run()
	return d
}

// equip gives an added daemon that is about to start what the cluster's faults need.
func (c *Cluster) equip(d *Daemon) error {
	if c.hub == nil {
		return nil
	}
	if c.cfg.BreaksSystemDisks() {
		if err := c.MountSystemDisk(context.Background(), d.node()); err != nil {
			return err
		}
	}
	return c.connect(d.node())
}

// Daemons returns the added daemons of a kind or, with "", all, in the order of their addition.
func (c *Cluster) Daemons(kind string) Daemons {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.added), func(d *Daemon) bool { return kind != "" && d.Kind != kind })
}

// Daemon returns an added daemon or, with "up", the running `cairn up`. It returns nil if there is none.
func (c *Cluster) Daemon(name string) *Daemon {
	if name == "up" {
		return c.up
	}
	for _, d := range c.Daemons("") {
		if d.Name == name {
			return d
		}
	}
	return nil
}

// restartAfter is the longest time that Supervise leaves an exited daemon down.
const restartAfter = 200 * time.Millisecond

// Supervise restarts the added daemons that exit and are not held, as systemd does, until ctx ends.
// Run it beside faults that kill them. Meanwhile, do not start or stop them yourself.
func (c *Cluster) Supervise(ctx context.Context) error {
	for linux.Sleep(ctx, restartAfter) == nil {
		for _, d := range c.Daemons("") {
			if !d.Exited() || exists(d.file("hold")) {
				continue
			}
			if err := d.Start(); err != nil {
				return err
			}
		}
	}
	return nil
}

// stopAdded stops the added daemons. The hosts come first, because they need the others to shut down.
func (c *Cluster) stopAdded() error {
	err := errors.Join(c.Daemons(fault.KindHost).Stop(syscall.SIGTERM), c.Daemons("").Stop(syscall.SIGTERM))
	if errors.Is(err, status.Timeout) { // exit statuses do not count: a fault may have killed a process
		return err
	}
	return nil
}
