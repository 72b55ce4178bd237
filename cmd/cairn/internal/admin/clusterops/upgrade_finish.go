// This file finishes an upgrade.

package clusterops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// FinishUpgrade describes the last step of an upgrade.
type FinishUpgrade struct {
	request.Acts

	Force bool `json:"force,omitempty" flag:"force" doc:"finish even if a host is down, runs another release, or has not passed its test of I/O"`

	Decline []string `json:"decline,omitempty" flag:"decline,list" sample:"undelete-period" doc:"safe defaults that the cluster may go without: authentication, undelete-period, fencing or cpu-mitigations"`
}

// Validate refuses unknown names.
func (r FinishUpgrade) Validate() error {
	for _, name := range r.Decline {
		if !slices.Contains(health.SafeDefaults, name) {
			return status.Errorf(status.Invalid, "%.40q is not a safe default: --decline takes %s", name, strings.Join(health.SafeDefaults, ", "))
		}
	}
	return nil
}

// FinishUpgrade enables the formats and features of the release that the cluster runs, and returns
// the state version. With r.Force, it does not insist that every host works with that release.
func (s ClusterService) FinishUpgrade(ctx context.Context, r FinishUpgrade) (uint32, error) {
	u := &upgrader{Session: s.Session}
	if err := r.Validate(); err != nil {
		return 0, err
	}
	if err := u.look(ctx); err != nil {
		return 0, err
	}
	if err := u.awaitHeartbeats(ctx); err != nil {
		return 0, err
	}
	var newest health.MetaNode
	for _, n := range u.cluster.Meta {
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
	missing, err := u.missingDefaults(ctx)
	if err != nil {
		return 0, err
	}
	if err := checkDeclined(missing, r.Decline); err != nil {
		return 0, err
	}
	if err := s.Meta.FinishUpgrade(ctx); err != nil {
		return 0, err
	}
	s.Say("the upgrade is finished: the cluster uses state version %d", newest.Knows)
	if u.cluster.StateVersion() < state.SafeguardsFormat {
		s.Say("%s", outdatedClients)
	}
	if u.cluster.StateVersion() < state.CompressionFormat {
		s.Say("stores can now compress their data: turn that on with `cairn store compression --set on`")
	}
	if repositories, _ := backupops.Repositories(s.Session).List(ctx); u.cluster.StateVersion() < backupops.OrderedState { // a sweep gives the same advice
		for _, r := range slices.DeleteFunc(repositories, func(r backupops.Repository) bool { return r.ReadOnly }) {
			s.Say("sweeps free no data from before the upgrade: if repository %s is complete and no earlier release writes to it, run `cairn repo sweep %[1]s --abandon` once", r.Name)
		}
	}
	if err := u.checkRepositories(ctx); err != nil { // only `cairn upgrade` has checked them, if it was used
		s.Say("warning: %v", err)
	}
	for _, d := range missing {
		s.Say("declined %s: %s; to change that, %s", d.Name, d.What, d.Remedy)
	}
	return newest.Knows, nil
}

func (u *upgrader) missingDefaults(ctx context.Context) ([]health.MissingDefault, error) {
	retention, err := volumeops.Volumes(u.Session).Retention(ctx)
	return u.cluster.MissingDefaults(retention.MinimumSeconds), err
}

// announceDefaults says, before an upgrade begins, what its last step will ask for.
func (u *upgrader) announceDefaults(ctx context.Context) error {
	if u.Rollback || u.cluster.StateVersion() == state.Format {
		return nil
	}
	missing, err := u.missingDefaults(ctx)
	if err != nil {
		return err
	}
	for _, d := range missing {
		u.Say("`cairn upgrade finish` will ask for the safe default %s, because %s: %s", d.Name, d.What, d.Remedy)
	}
	return nil
}

// checkDeclined fails unless each missing default is declined.
func checkDeclined(missing []health.MissingDefault, declined []string) error {
	var lines, names []string
	for _, d := range missing {
		if names = append(names, d.Name); slices.Contains(declined, d.Name) {
			continue
		}
		lines = append(lines, fmt.Sprintf("  %s: %s; %s\n", d.Name, d.What, d.Remedy))
	}
	if len(lines) == 0 {
		return nil
	}
	return status.Errorf(status.Conflict, "the cluster lacks safe defaults:\n%sset them, or go without them by adding --decline %s; nothing was changed",
		strings.Join(lines, ""), strings.Join(names, ","))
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
				h.Name, h.Version)
		}
	}
	if err := u.checkNBDClientsListed(); err != nil {
		return fmt.Errorf("%w, or add --force to lock those clients out; nothing was changed", err)
	}
	if m := u.machine(u.begun); len(m.Daemons()) > 0 {
		return status.Errorf(status.Conflict, "an upgrade or a rollback has begun on %s, and has not verified it: run `cairn upgrade` again, or add --force; nothing was changed", m)
	}
	return nil
}
