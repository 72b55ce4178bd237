// This file finishes an upgrade, and keeps to the formats of the earlier release until then.

package admin

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/status"
)

// FinishUpgrade describes the last step of an upgrade.
type FinishUpgrade struct {
	Force bool `json:"force,omitempty" flag:"force" doc:"finish even if a host is down, runs another release, or has not passed its test of I/O"`
}

// FinishUpgrade enables the formats and features of the release that the cluster runs, and returns
// the state version. With r.Force, it does not insist that every host works with that release.
func (s ClusterService) FinishUpgrade(ctx context.Context, r FinishUpgrade) (uint32, error) {
	u := &upgrader{Session: s.Session}
	if err := u.look(ctx); err != nil {
		return 0, err
	}
	if err := u.awaitHeartbeats(ctx); err != nil {
		return 0, err
	}
	var newest health.MetaNode
	for _, n := range u.cluster.Meta {
		if n.Knows > 0 && n.Version == "" {
			return 0, status.Errorf(status.Conflict, "metadata node %s still runs an earlier release: run `cairn upgrade` first; nothing was changed", n.Name)
		}
		if n.Knows > newest.Knows {
			newest = n
		}
	}
	if used := u.cluster.StateVersion(); used > 0 && used == newest.Knows {
		s.Say("there is no unfinished upgrade: the cluster uses state version %d", used)
		return used, nil
	}
	if err := u.checkMayFinish(newest.Version, r.Force); err != nil {
		return 0, err
	}
	if err := s.Meta.FinishUpgrade(ctx); err != nil {
		return 0, err
	}
	s.Say("the upgrade is finished: the cluster uses state version %d", newest.Knows)
	return newest.Knows, nil
}

// checkMayFinish fails unless the metadata nodes agree and, without force, every host is known to work
// with a version. Otherwise the cluster may need the rollback.
func (u *upgrader) checkMayFinish(version string, force bool) error {
	if what := u.cluster.Divergence(); what != "" {
		return status.Errorf(status.Conflict, "%s: follow the advice of `cairn status` first; nothing was changed", what)
	}
	if force {
		return nil
	}
	for _, h := range u.cluster.Hosts {
		switch {
		case !h.Answers:
			return status.Errorf(status.Conflict, "host %s does not respond: start it, or add --force if it is lost; nothing was changed", h.Name)
		case h.Version != version:
			return status.Errorf(status.Conflict, "host %s runs %s: run `cairn upgrade` first, or add --force to upgrade that host later; nothing was changed",
				h.Name, cmp.Or(h.Version, "an earlier release"))
		}
	}
	if m := u.machine(u.begun); len(m.Daemons()) > 0 {
		return status.Errorf(status.Conflict, "an upgrade or a rollback has begun on %s, and has not verified it: run `cairn upgrade` again, or add --force; nothing was changed", m)
	}
	return nil
}
