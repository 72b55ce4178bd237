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
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// takeDown kills and holds whole machines at about the same instant, including their fencing agents
// and guests.
func (c *Cluster) takeDown(names ...string) (undo func() error, err error) {
	var held []string
	for _, name := range names {
		held = append(held, name, name+"-guard")
	}
	if undo, err = c.holdFor(held...); err != nil {
		return undo, err
	}
	return undo, c.KillMachines(names...)
}

// rebootWith calls do while a node's machine is down.
func (c *Cluster) rebootWith(name string, do func() error) error {
	on, err := c.takeDown(name)
	if err = cmp.Or(err, c.KillAtOnce(name, name+"-guard")); err == nil { // it waits until they are gone
		err = do()
	}
	return errors.Join(err, on())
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
		err = errors.Join(err, undo(), c.newBoot(hosts[i]))
	}
	return on, errors.Join(err, derr)
}

// bindBootID is a shell script that shows the file $0 as the kernel's boot ID, and executes its arguments.
const bindBootID = `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`

// bootViaText is the wrapper script with which `cairn up` starts a node that may have a boot ID of its own.
const bootViaText = `#!/bin/sh
boot=%s
[ -e "$boot" ] || exec "$@"
exec unshare --mount sh -c '` + bindBootID + `' "$boot" "$@"
`

// SetBootID gives nodes a boot ID from their next start on, which tells them of a reboot. With "" they
// see this machine's again. Another ID needs root or Isolate.
func (c *Cluster) SetBootID(id string, names ...string) error {
	if id == "" && c.hub != nil {
		return status.Errorf(status.Invalid, "the nodes of an isolated cluster need boot IDs of their own")
	}
	for _, name := range names {
		boot := filepath.Join(c.run(), name+".boot")
		err := errors.Join(os.MkdirAll(c.run(), 0o700), os.RemoveAll(boot)) // running processes keep the old file
		if id != "" {
			err = errors.Join(err, os.WriteFile(boot, []byte(id+"\n"), 0o644))
		}
		if c.hub == nil && c.Daemon(name) == nil { // the others look for the file at each start
			script := fmt.Sprintf(bootViaText, ids.ShellWord(boot))
			for _, process := range []string{name, name + "-guard"} {
				err = errors.Join(err, os.WriteFile(filepath.Join(c.run(), process+".via"), []byte(script), 0o700))
			}
		}
		if err != nil {
			return fmt.Errorf("cannot set the boot ID of %s: %w", name, err)
		}
	}
	return nil
}

// newBoot gives a node a random boot ID from its next start on.
func (c *Cluster) newBoot(name string) error {
	id, err := os.ReadFile("/proc/sys/kernel/random/uuid")
	if err != nil {
		return err
	}
	return c.SetBootID(strings.TrimSpace(string(id)), name)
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
