// This file implements fault.Cluster and other ways to kill the cluster's processes.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

// nodes accesses the processes through their pid and hold files.
func (c *Cluster) nodes() fault.Processes {
	if c.cfg.Builds || len(c.Daemons("")) > 0 {
		return fault.Processes{Dir: c.cfg.Dir}
	}
	return fault.Processes{Dir: c.cfg.Dir, Exe: c.cfg.Bin}
}

// Names lists the nodes of a kind in order, running or not. For `cairn up` it uses the nodes' directories,
// because a pid file disappears with its process.
func (c *Cluster) Names(kind string) (names []string) {
	for _, d := range c.Daemons(kind) {
		names = append(names, d.Name)
	}
	dirs, _ := filepath.Glob(filepath.Join(c.cfg.Dir, kind+"-*")) // it fails only for a malformed pattern
	for _, d := range dirs {
		if info, err := os.Stat(d); err == nil && info.IsDir() && (c.up != nil || len(c.Daemons("")) == 0) {
			names = append(names, filepath.Base(d))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// nodeNames lists the hosts, and then the metadata nodes.
func (c *Cluster) nodeNames() []string {
	return append(c.Names(fault.KindHost), c.Names(fault.KindMeta)...)
}

// Kill sends SIGKILL to a node's process and returns when it is gone. The supervisor restarts it at
// once unless it is held.
func (c *Cluster) Kill(name string) error { return c.nodes().Kill(name) }

// Restart stops a node's process gracefully. The supervisor restarts it at once unless it is held.
func (c *Cluster) Restart(name string) error { return c.nodes().Stop(name, stopMaxWait) }

// Pause stops a node's process and returns after resuming it, d later.
func (c *Cluster) Pause(name string, d time.Duration) error { return c.nodes().Pause(name, d) }

// MetaLeader returns the name of the metadata leader. It returns Unavailable if there is none or
// the query fails.
func (c *Cluster) MetaLeader() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandMaxWait)
	defer cancel()
	nodes, err := c.MetaNodes(ctx)
	if err != nil {
		return "", status.Errorf(status.Unavailable, "cannot determine the metadata leader: %w", err)
	}
	for _, n := range nodes {
		if n.Leader {
			return n.ID, nil
		}
	}
	return "", status.Errorf(status.Unavailable, "the metadata nodes have no leader")
}

// KillMachines kills all processes of the named hosts or metadata nodes at once, including their
// fencing agents and guests. Nodes that are not held are restarted.
func (c *Cluster) KillMachines(names ...string) error {
	_, err := c.killAll(func(p process) bool {
		return slices.ContainsFunc(names, func(name string) bool { return hasPath(p.args, filepath.Join(c.cfg.Dir, name)) })
	})
	for _, d := range c.Daemons("") {
		if slices.Contains(names, d.node()) {
			err = errors.Join(err, d.Signal(syscall.SIGKILL))
		}
	}
	return err
}

// KillGuests sends SIGKILL to the QEMU processes of a VM or, with "", of all VMs.
func (c *Cluster) KillGuests(vm string) error {
	_, err := c.killAll(func(p process) bool {
		return strings.Contains(p.args, " -name guest=") && (vm == "" || hasPath(p.args, "guest="+vm))
	})
	return err
}

// MachinesOf lists the hosts that run a QEMU process for the VM.
func (c *Cluster) MachinesOf(vm string) (hosts []string, err error) {
	all, err := c.processes()
	for _, host := range c.Names(fault.KindHost) {
		if slices.ContainsFunc(all, func(p process) bool {
			return hasPath(p.args, "guest="+vm) && hasPath(p.args, filepath.Join(c.cfg.Dir, host))
		}) {
			hosts = append(hosts, host)
		}
	}
	return hosts, err
}

// KillAll holds every node, kills all of them at about the same instant, and returns when they are
// gone. No node survives to react, as if all processes of a machine had died together.
func (c *Cluster) KillAll() error {
	names := c.nodeNames()
	for _, name := range names {
		if err := c.Hold(name); err != nil {
			return err
		}
	}
	return c.KillAtOnce(names...)
}

// KillAtOnce kills nodes at about the same instant. It ignores nodes that are already down.
func (c *Cluster) KillAtOnce(names ...string) error {
	return together.Do(names, func(name string) error {
		if err := c.Kill(name); !errors.Is(err, status.NotFound) {
			return err
		}
		return nil
	})
}

// ReleaseAll ends every Hold.
func (c *Cluster) ReleaseAll() error {
	var errs []error
	for _, name := range append(c.Names(fault.KindMeta), c.Names(fault.KindHost)...) {
		errs = append(errs, c.Release(name))
	}
	return errors.Join(errs...)
}

// Pid returns the pid in the pid file of a node or fencing agent, or NotFound if there is none. The
// file may briefly outlive its process.
func (c *Cluster) Pid(name string) (int, error) {
	b, err := os.ReadFile(filepath.Join(c.cfg.Dir, "run", name+".pid"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return 0, fmt.Errorf("cannot read the pid of %s: %w", name, err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil || pid <= 0 { // the file is missing or being written
		return 0, status.Errorf(status.NotFound, "%s is not running", name)
	}
	return pid, nil
}

// Signal sends a signal to the named nodes or fencing agents, in order, and does not wait.
func (c *Cluster) Signal(sig syscall.Signal, names ...string) error {
	for _, name := range names {
		pid, err := c.Pid(name)
		if err != nil {
			return err
		}
		if err := kill(pid, sig); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// Pids returns the pids of `cairn up`, if it runs, and of the running nodes, in that order.
func (c *Cluster) Pids() (pids []int, _ error) {
	if c.up != nil {
		pids = append(pids, c.up.Process().Pid())
	}
	for _, name := range append(c.Names(fault.KindMeta), c.Names(fault.KindHost)...) {
		pid, err := c.runningPid(name)
		if err != nil {
			return nil, err
		}
		if pid != 0 {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}

// runningPid returns 0 for a node that is not running, also if it has a stale pid file.
func (c *Cluster) runningPid(name string) (int, error) {
	pid, err := c.Pid(name)
	if errors.Is(err, status.NotFound) {
		return 0, nil
	}
	if d := c.Daemon(name); err == nil && (d != nil && d.Running() || hasPath(arguments(pid), filepath.Join(c.cfg.Dir, name))) {
		return pid, nil
	}
	return 0, err
}
