// This file demotes a volume to a standby and promotes it again. Updates need a second cluster.

package lifecycle

import (
	"cmp"
	"context"
	"slices"
	"strings"
)

// absentCluster is the successor of planned moves.
const absentCluster = "01234567-89ab-4def-8123-456789abcdef"

func standbyOperations() []*operation {
	return []*operation{
		{name: "demote", args: []argument{argName, "planned|forced"}, commands: []string{"standby demote", "standby promote"}, weight: 4, calls: 8, plan: planDemotion,
			draw: func(g *generator) []string { return all(g.volume(nil), g.oneOf("planned", "forced")) }},
	}
}

// planDemotion expects the volume to be unchanged in the end, wherever the demotion was interrupted.
func planDemotion(r *round, a []string) *command {
	id := a[0]
	if !r.canRunTasks(id) || r.inVM(id) {
		return nil
	}
	v, seen := r.usable(id), r.seen(id)
	c := &command{args: []string{"standby", "demote", v.name, "--force"}, volumes: a[:1], aborted: []effect{nil},
		promised: seen.ShrunkFrom == 0 && !seen.Parting && !seen.Rekeying, setup: r.detachAndRegister(id)}
	if a[1] == "planned" {
		c.args = append(c.args[:3], "--to", absentCluster, "--repo", registered)
	}
	var ended outcome
	c.ended = func(o outcome) { ended = o }
	c.cleanup = func(ctx context.Context) error {
		if err := inOrder(ctx, r.awaitTasks, r.observe); err != nil {
			return err
		}
		if strings.HasPrefix(r.seen(id).Owner, "standby:") {
			return r.undoDemotion(ctx, id, ended)
		}
		if ended == done {
			return violated(settings, "%s was demoted, but is not a standby", v.name)
		}
		return nil
	}
	return c
}

// undoDemotion checks that only force makes a standby writable. It also checks and removes the demotion's snapshot.
func (r *round) undoDemotion(ctx context.Context, id string, ended outcome) error {
	v := r.model.volumes[id]
	for _, args := range [][]string{{"volume", "attach", v.name, "--host", r.inService()[0]}, {"standby", "promote", v.name}} {
		if res, err := r.cairn(ctx, nil, args...); err != nil || res.status == 0 {
			return cmp.Or(err, violated(settings, "%s is demoted, but %v", v.name, res))
		}
	}
	if _, err := r.insist(ctx, "standby", "promote", v.name, "--force"); err != nil {
		return err
	}
	kept := slices.DeleteFunc(userSnapshots(r.seen(id)), func(name string) bool { return !strings.HasPrefix(name, "demoted-") })
	if ended == done && len(kept) == 0 {
		return violated(settings, "the demotion of %s has left no snapshot", v.name)
	}
	for _, name := range kept {
		snapshot := v.name + "@" + name
		if err := r.verifyExport(ctx, snapshot, v.image); err != nil {
			return err
		}
		if _, err := r.cairn(ctx, nil, "snapshot", "release", snapshot, "--name", "demoted"); err != nil { // only a forced demotion holds it
			return err
		}
		if err := r.removeSnapshot(ctx, "volume", snapshot, v.name); err != nil {
			return err
		}
	}
	return nil
}
