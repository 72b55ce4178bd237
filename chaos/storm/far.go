package storm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/remote"
	"github.com/cairnstore/cairn/chaos/scenario"
	"github.com/cairnstore/cairn/proto/status"
)

// far is a cluster that is not the run's own. It has other users, so the run keeps to
// volumes of its own and leaves the stores alone.
type far struct {
	*remote.Cluster
	r *rig
}

var (
	_ fault.Breaker   = (*far)(nil)
	_ fault.Gatewayed = (*far)(nil)
)

// reachRig finds the cluster on other machines.
func reachRig(ctx context.Context, cfg remote.Config, dir string) (*rig, error) {
	c, err := remote.Reach(ctx, cfg, dir)
	if err != nil {
		return nil, err
	}
	r := &rig{Cluster: cluster.Reach(dir, c.Command()), prefix: "chaos-" + strings.ToLower(rand.Text()[:6]) + "-"}
	r.far = &far{c, r}
	if err := errors.Join(os.MkdirAll(r.run(), 0o700), allUp(ctx, r.Cluster)); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return r, nil
}

// allUp refuses a cluster that has a fault already: one more might stop its users' volumes.
func allUp(ctx context.Context, c *cluster.Cluster) error {
	hosts, err := c.Hosts(ctx)
	for _, h := range hosts {
		if !h.Up {
			return status.Errorf(status.Unavailable, "%s is down already: bring it back or remove it, before a run breaks more", h.Name)
		}
	}
	return err
}

// possibleFar refuses a scenario that is not played on other machines.
func possibleFar(sc *scenario.Scenario) error {
	if _, ok := sc.Has("guest"); ok {
		return status.Errorf(status.Unsupported, "%s has a guest, whose console is on its host: play it on a cluster of the run's own", sc.Name)
	}
	if _, ok := sc.Has("lifecycle"); ok {
		return status.Errorf(status.Unsupported, "%s makes backups, which is done on a host: play it on a cluster of the run's own", sc.Name)
	}
	for _, kind := range []string{"fill", "protocol", "vms"} {
		if _, ok := sc.Has(kind); ok {
			return status.Errorf(status.Unsupported, "%s has the load %s, which wants a cluster to itself: play it on one of the run's own", sc.Name, kind)
		}
	}
	for _, r := range sc.Script.Rules {
		if err := remote.Can(r); err != nil {
			return fmt.Errorf("%s: %w", sc.Name, err)
		}
	}
	return nil
}

// MetaLeader is the rig's.
func (f *far) MetaLeader() (string, error) { return f.r.MetaLeader() }

// Gateway is the rig's.
func (f *far) Gateway() (string, error) { return f.r.Gateway() }

// Break moves the volume by commands, and has agents do the rest.
func (f *far) Break(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	if a.Do == fault.Steal || a.Do == fault.Move {
		return nil, f.r.reattach(ctx, a.Do, name)
	}
	return f.Cluster.Break(ctx, a, name)
}

// removeVolume takes the volume under test away. The loads remove their own.
func (f *far) removeVolume(ctx context.Context) error {
	c := newCommands(f.r, 0)
	_, err := c.ask(ctx, "volume", "detach", f.r.volume(), "--force")
	if err == nil {
		_, err = c.ask(ctx, "volume", "rm", f.r.volume(), "--now")
	}
	if err != nil {
		return fmt.Errorf("the volume %s stays: %w", f.r.volume(), err)
	}
	return nil
}
