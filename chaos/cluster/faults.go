// This file implements fault.Breaker, which has the faults beyond those of single processes.

package cluster

import (
	"context"
	"errors"
	"slices"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

var (
	_ fault.Breaker   = (*Cluster)(nil)
	_ fault.Gatewayed = (*Cluster)(nil)
)

// Inject plays Config.Faults, and returns when they or ctx have ended and all are undone. log may be nil.
func (c *Cluster) Inject(ctx context.Context, log func(fault.Done)) error {
	targets := map[string][]string{fault.KindHost: c.Names(fault.KindHost), fault.KindMeta: c.Names(fault.KindMeta)}
	s, err := fault.NewScheduler(c.cfg.Faults, c.cfg.Seed, targets)
	if err != nil {
		return err
	}
	return fault.Run(ctx, fault.Config{Scheduler: s, Cluster: c, Log: log})
}

// Break injects a fault into the named node. The faults steal and move hit every attached volume, and
// idle has no effect, because the load is the caller's.
func (c *Cluster) Break(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	if name == fault.All {
		return nil, c.breakAll(ctx, a)
	}
	switch a.Do {
	case fault.Restart:
		return nil, c.Restart(name)
	case fault.Lose:
		return c.takeDown(name)
	case fault.NoFiles:
		return c.denyFiles(name)
	case fault.Steal, fault.Move:
		return nil, c.reattach(ctx, a.Do, name)
	case fault.Idle:
		return nil, status.Errorf(status.Unavailable, "the cluster has no load of its own")
	case fault.SystemFull, fault.SystemSlow, fault.SystemReadOnly:
		return c.breakSystemDisk(ctx, a, name)
	}
	if err := c.isolated(a.Do); err != nil {
		return nil, err
	}
	if slices.Contains(diskFaults, a.Do) {
		return c.breakDisk(a, name)
	}
	if slices.Contains(fileFaults, a.Do) {
		return c.breakFiles(ctx, a, name)
	}
	switch a.Do {
	case fault.Unplug:
		return nil, c.unplug(ctx, name)
	case fault.Upgrade:
		return nil, c.upgrade(name)
	case fault.Skew:
		return nil, c.skew(name, a.How)
	}
	return c.breakNetwork(a, name)
}

func (c *Cluster) breakAll(ctx context.Context, a fault.Action) error {
	names := c.nodeNames()
	switch a.Do {
	case fault.Kill:
		return c.KillAtOnce(names...)
	case fault.Pause:
		return together.Do(names, func(name string) error { return c.Pause(name, a.For) })
	case fault.Unplug:
		return c.unplug(ctx, names...)
	}
	return status.Errorf(status.Unsupported, "%v: the target all supports only kill, pause and unplug", a)
}

func (c *Cluster) unplug(ctx context.Context, names ...string) error {
	on, err := c.CutPower(ctx, names...)
	return errors.Join(err, on())
}

// attached lists the attached volumes. It returns Unavailable if there are none, or the query fails.
func (c *Cluster) attached(ctx context.Context) ([]Volume, error) {
	all, err := c.Volumes(ctx)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot list the volumes: %w", err)
	}
	if all = slices.DeleteFunc(all, func(v Volume) bool { return v.Holder == "" }); len(all) == 0 {
		return nil, status.Errorf(status.Unavailable, "no volume is attached")
	}
	return all, nil
}

// Gateway returns the host that serves the first attached volume.
func (c *Cluster) Gateway() (string, error) {
	all, err := c.attached(context.Background())
	if err != nil {
		return "", err
	}
	return all[0].Holder, nil
}

// reattach moves the attached volumes to a host, by handover or by takeover.
func (c *Cluster) reattach(ctx context.Context, do fault.Verb, host string) error {
	how := map[fault.Verb]string{fault.Move: "--hand-over", fault.Steal: "--takeover"}[do]
	all, err := c.attached(ctx)
	for _, v := range all {
		if _, err := c.Cairn(ctx, "volume", "attach", v.Name, "--host", host, how, "--force"); err != nil {
			return status.Errorf(status.Unavailable, "volume %s was not moved: %w", v.Name, err) // the target may be down
		}
	}
	return err
}
