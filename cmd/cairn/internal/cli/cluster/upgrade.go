// This file implements `cairn upgrade` and its subcommands.

package cluster

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

const (
	machineWord    = "{machine}"
	maxUpgradeWait = 24 * time.Hour
)

// Upgrade returns `cairn upgrade`.
func Upgrade(c *command.Cluster) *cobra.Command {
	upgrade := eachMachine(c, false, &cobra.Command{
		Use: "upgrade --exec COMMAND", Short: "Upgrade the cluster to this release, one machine at a time",
		Long: `Upgrade every machine to the release of this binary, while VMs keep running.

COMMAND must install the release on one machine and restart its daemons. It runs here, in sh, with
{machine} replaced by the machine's address.

The metadata is backed up first. A machine's turn comes when all replicas are in sync, and the quorum
and every volume can do without it. Afterwards it must report the new version, catch up, and pass a
test of I/O. At the first failure, the upgrade runs --undo for that machine and stops. To continue
after a failure or an interruption, run the same command again.

You can return to the previous release with "cairn upgrade rollback" until you run
"cairn upgrade finish".`,
		Example: "  cairn upgrade --exec 'ssh {machine} dpkg -i cairn-new.deb' --undo 'ssh {machine} dpkg -i cairn-old.deb'\n  cairn upgrade finish",
	})
	rollback := eachMachine(c, true, &cobra.Command{
		Use: "rollback --exec COMMAND", Short: "Return to the previous release, one machine at a time",
		Long: `Take every machine that runs the release of this binary back to the previous one, with the checks of
"cairn upgrade". Data that was written since the upgrade is kept. This is refused after
"cairn upgrade finish".

COMMAND must install the previous release on one machine and restart its daemons. It runs here, in
sh, with {machine} replaced by the machine's address.`,
		Example: "  cairn upgrade rollback --exec 'ssh {machine} dpkg -i cairn-old.deb'",
	})
	return command.Group(upgrade, rollback, finishUpgrade(c))
}

// eachMachine completes the command for an upgrade or a rollback.
func eachMachine(c *command.Cluster, rollback bool, cmd *cobra.Command) *cobra.Command {
	r := clusterops.Upgrade{Rollback: rollback}
	var line, undo string
	var done *clusterops.Upgraded
	cmd.Args, cmd.Annotations = cobra.NoArgs, command.Acts()
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case strings.TrimSpace(line) == "" && !r.DryRun:
			return command.Usagef("%s needs --exec with the command that installs the release on %s: see `%[1]s --help`", cmd.CommandPath(), machineWord)
		case r.Timeout < time.Second || r.Timeout > maxUpgradeWait:
			return command.Usagef("--timeout must be between 1s and 24h")
		}
		r.Exec, r.Undo, r.BackupDir = shellCommand(line), shellCommand(undo), backupops.AtHome(r.BackupDir)
		for _, text := range []string{line, undo} {
			r.Single = r.Single || text != "" && !strings.Contains(text, machineWord)
		}
		return c.With(cmd.Context(), command.Long, func(ctx context.Context, s *admin.Session) (err error) {
			done, err = clusterops.Cluster(s).Upgrade(ctx, r)
			return err
		})
	}
	f := cmd.Flags()
	f.StringVar(&line, "exec", "", "shell command that installs the release on {machine} and restarts its daemons")
	f.StringVar(&undo, "undo", "", "shell command that reverses --exec on a {machine} that fails")
	f.BoolVar(&r.AllowPause, "allow-pause", false, "also restart machines that the quorum or a volume depends on; I/O waits meanwhile")
	f.StringSliceVar(&r.SkipResync, "skip-resync", nil, "volumes whose out-of-sync replicas are not waited for, because they have diverged; a host of release 1.2.0 may overwrite those")
	f.BoolVar(&r.DryRun, "dry-run", false, "list the machines in their order, and change nothing")
	f.StringVar(&r.BackupDir, "backup-dir", ".", "directory for the backup of the metadata")
	units.SpanVar(f, &r.Timeout, "timeout", 10*time.Minute, "time limit of each command, and of each wait for the cluster")
	return command.WithResult(cmd, func(context.Context, []string) (any, error) { return done, nil })
}

func finishUpgrade(c *command.Cluster) *cobra.Command {
	var r clusterops.FinishUpgrade
	var version uint32
	cmd := &cobra.Command{
		Use: "finish", Short: "Enable the new release's features, and give up the rollback", Args: cobra.NoArgs,
		Long: `Raise the cluster's state version, which enables the features and formats of the new release. Earlier
releases cannot run the cluster afterwards. Every metadata node must be up and run the new release.

The command is refused while the cluster lacks a safe default that new clusters have. It names each one
with the command that sets it. --decline finishes the upgrade without them.`,
		Example: "  cairn upgrade finish",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) (err error) {
			version, err = clusterops.Cluster(s).FinishUpgrade(ctx, r)
			return err
		}),
	}
	command.Bind(cmd, &r)
	return command.WithResult(cmd, func(context.Context, []string) (any, error) { return map[string]uint32{"stateVersion": version}, nil })
}
