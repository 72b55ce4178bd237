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
	"github.com/cairnstore/cairn/chaos/storm/remote"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/proto/status"
)

// remoteCluster is an existing cluster on other machines. It may have other users, so the run
// touches only its own volumes and leaves the stores alone.
type remoteCluster struct {
	*remote.Cluster
	r *rig
}

var (
	_ fault.Breaker   = (*remoteCluster)(nil)
	_ fault.Gatewayed = (*remoteCluster)(nil)
)

// reachRig connects to a cluster on other machines.
func reachRig(ctx context.Context, cfg remote.Config, dir string) (*rig, error) {
	c, err := remote.Reach(ctx, cfg, dir)
	if err != nil {
		return nil, err
	}
	r := &rig{Cluster: cluster.Reach(dir, c.Command()), prefix: "chaos-" + strings.ToLower(rand.Text()[:6]) + "-"}
	r.remote = &remoteCluster{c, r}
	if err := errors.Join(os.MkdirAll(r.run(), 0o700), allUp(ctx, r.Cluster)); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return r, nil
}

// allUp refuses a cluster that already has a host down, since one more fault might stop its users'
// volumes.
func allUp(ctx context.Context, c *cluster.Cluster) error {
	hosts, err := c.Hosts(ctx)
	for _, h := range hosts {
		if !h.Up {
			return status.Errorf(status.Unavailable, "%s is already down: bring it back or remove it before injecting more faults", h.Name)
		}
	}
	return err
}

// possibleOnRemote refuses a scenario that cannot run on other machines.
func possibleOnRemote(sc *scenario.Scenario) error {
	if _, ok := sc.Has("guest"); ok {
		return status.Errorf(status.Unsupported, "%s has a guest, whose console is reachable only on its host: let the run start its own cluster", sc.Name)
	}
	if _, ok := sc.Has("lifecycle"); ok {
		return status.Errorf(status.Unsupported, "%s makes backups, which needs access to a host: let the run start its own cluster", sc.Name)
	}
	for _, kind := range []string{"fill", "protocol", "vms"} {
		if _, ok := sc.Has(kind); ok {
			return status.Errorf(status.Unsupported, "%s has the load %s, which needs a dedicated cluster: let the run start its own", sc.Name, kind)
		}
	}
	for _, r := range sc.Script.Rules {
		if err := remote.Can(r); err != nil {
			return fmt.Errorf("%s: %w", sc.Name, err)
		}
	}
	return nil
}

// MetaLeader implements fault.Cluster.
func (f *remoteCluster) MetaLeader() (string, error) { return f.r.MetaLeader() }

// Gateway implements fault.Gatewayed.
func (f *remoteCluster) Gateway() (string, error) { return f.r.Gateway() }

// Break moves the volume with cairn commands, and leaves other faults to the agents.
func (f *remoteCluster) Break(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	if a.Do == fault.Steal || a.Do == fault.Move {
		return nil, f.r.reattach(ctx, a.Do, name)
	}
	return f.Cluster.Break(ctx, a, name)
}
