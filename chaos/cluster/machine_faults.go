// This file takes whole machines down, and restarts nodes with another build or clock.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
)

// takeDown kills and holds whole machines at about the same instant, including their fencing agents
// and guests.
func (c *Cluster) takeDown(names ...string) (undo func() error, err error) {
	var held []string
	for _, name := range names {
		held = append(held, name, name+"-guard")
	}
	undo = func() error { return together.Do(held, c.Release) }
	if err := together.Do(held, c.Hold); err != nil {
		return undo, err
	}
	return undo, c.KillMachines(names...)
}

// cachedFor is how long a disk holds writes in its volatile cache before the power cut.
const cachedFor = 1200 * time.Millisecond

// CutPower powers machines off. The hosts' disks first cache writes for a while, and most of those
// are lost with the process. Each host gets a new boot ID. The machines stay off until on is
// called, which must be done after an error too.
func (c *Cluster) CutPower(ctx context.Context, names ...string) (on func() error, err error) {
	if err := c.isolated(fault.Unplug); err != nil {
		return func() error { return nil }, err
	}
	hosts := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !isOf(name, fault.KindHost) })
	var undos []func() error
	for _, host := range hosts {
		undo, derr := c.disks.Add(host, "write tears")
		undos, err = append(undos, undo), errors.Join(err, derr)
	}
	_ = linux.Sleep(ctx, cachedFor) // if the run ends, the power is cut at once
	on, derr := c.takeDown(names...)
	for i, undo := range undos { // not earlier, or a host starting meanwhile would see its next boot ID
		err = errors.Join(err, undo(), newBoot(c.run(), hosts[i]))
	}
	return on, errors.Join(err, derr)
}

// upgrade restarts a node with the other build, or switches it back.
func (c *Cluster) upgrade(name string) error {
	file := filepath.Join(c.run(), name+".build")
	err := os.Remove(file)
	if errors.Is(err, os.ErrNotExist) {
		err = os.WriteFile(file, []byte(c.cfg.Other), 0o600)
	}
	if err != nil {
		return err
	}
	return c.Restart(name)
}

// skew restarts a node with its monotonic clock ahead. Its wall clock is unchanged.
func (c *Cluster) skew(name, how string) error {
	d, err := time.ParseDuration(cmp.Or(how, "1h"))
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(c.run(), name+".clock"), fmt.Append(nil, int64(d/time.Second)), 0o600); err != nil {
		return err
	}
	return c.Restart(name)
}
