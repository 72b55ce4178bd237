package netlab

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// This file restarts a process whenever it exits.

// restartAfter is the longest time that an exited process stays down.
const restartAfter = 200 * time.Millisecond

// Supervise restarts processes that exit, as systemd does, until ctx ends. Meanwhile only Meta and
// NBD may be called.
func (c *Cluster) Supervise(ctx context.Context) error {
	for linux.Sleep(ctx, restartAfter) == nil {
		for _, d := range c.daemons() {
			if !d.Exited() {
				continue
			}
			if err := d.Start(); err != nil {
				return err
			}
		}
	}
	return nil
}
