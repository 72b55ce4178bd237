// This file implements `cairn standby`.

package protect

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Standby returns `cairn standby`.
func Standby(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "standby", Short: "Move VMs and volumes between clusters, or fail over"}, listStandbys(c), promote(c), demote(c), removeStandby(c))
}

// showStandbys prints standbys even if err is set, and returns err.
func showStandbys(out *output.Flag, all []health.Standby, err error) error {
	if len(all) == 0 && err != nil {
		return err
	}
	l := out.List("NAME", "KIND", "STATE", "AGE", "POINT", "GENERATION", "POLICY")
	for _, w := range all {
		point, state := "-", w.State
		if w.Point != nil {
			point = w.Point.Name
		}
		if w.Overdue {
			state += ", overdue"
		}
		l.Add(w, w.Name, w.Kind, state, w.Point.String(), point, fmt.Sprint(w.Generation), units.Dash(w.Policy))
	}
	err = errors.Join(l.End(nil), err)
	for _, w := range all {
		if w.Problem != "" && !out.JSON() {
			command.Say("%s: %s", w.Label(), w.Problem)
		}
	}
	return err
}

func listStandbys(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List standbys with the age of their data", Args: cobra.NoArgs,
		Long: `List the standbys, including promoted ones, and show this cluster's id. The age is that of the source's
snapshot. A policy with --from creates and updates standbys.`,
		Example: "  cairn standby ls",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			all, cluster, err := backupops.Standbys(s).List(ctx)
			if cluster != "" && !out.JSON() {
				command.Say("cluster id: %s", cluster)
			}
			return showStandbys(&out, all, err)
		}),
	})
}

func promote(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r backupops.Promote
	cmd := &cobra.Command{
		Use: "promote [NAME...]", Short: "Make standbys writable in this cluster", Args: cobra.ArbitraryArgs,
		Long: `Update standbys once more, and make them writable. The other cluster must have demoted them to this
one, so no write is lost. VMs stay stopped until you start them.

With --force, each standby gets its last complete point, and the repository is not needed. This does
not stop the other cluster: isolate it first. --force also undoes a demotion, and declares this
cluster the winner of a split brain.`,
		Example: "  cairn standby promote web\n  cairn standby promote --all --force",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Names = args
			all, err := backupops.Standbys(s).Promote(ctx, r)
			return showStandbys(&out, all, err)
		}),
	}
	return out.On(command.Bind(cmd, &r))
}

func demote(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r backupops.Demote
	cmd := &cobra.Command{
		Use: "demote [NAME...]", Short: "Turn stopped VMs or detached volumes into standbys", Args: cobra.ArbitraryArgs,
		Long: `Turn stopped VMs or detached volumes into standbys, and then write a final backup of each. Only the
cluster in --to can promote that backup without --force. Ctrl-C does not cancel the backups.

Use --force after another cluster has taken over by force. It writes no backup, and keeps this
cluster's data in a held snapshot.`,
		Example: "  cairn standby demote web --to 6f1c2a9e-41d7-4b0a-9c53-0e8d7b2f6a14\n  cairn standby demote --all --force",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Names = args
			all, err := backupops.Standbys(s).Demote(ctx, r)
			return showStandbys(&out, all, err)
		}),
	}
	return out.On(command.Bind(cmd, &r))
}

func removeStandby(c *command.Cluster) *cobra.Command {
	var r backupops.RemoveStandby
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete a standby with its volumes", Args: cobra.ExactArgs(1),
		Long: `Delete a standby with its volumes and snapshots. For 24 hours you can undelete them as an unrelated
copy. A policy that still selects the source creates the standby again.`,
		Example: "  cairn standby rm web",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return backupops.Standbys(s).Remove(ctx, r)
		}),
	}
	return command.Bind(cmd, &r)
}
