// Package protect implements `cairn protect` and `cairn standby`.
package protect

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Command returns `cairn protect`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "protect", Short: "Schedule snapshots, backups and restore drills"},
		set(c), list(c), show(c), remove(c), run(c), drill(c),
		pause(c, true, &cobra.Command{Use: "pause POLICY", Short: "Pause a policy's schedule", Example: "  cairn protect pause prod",
			Long: "Pause a policy's schedule. Runs that are under way continue, and nothing expires afterwards."}),
		pause(c, false, &cobra.Command{Use: "resume POLICY", Short: "Resume a paused policy", Example: "  cairn protect resume prod",
			Long: "Resume a paused policy. One run takes the place of all that were missed."}))
}

func pause(c *command.Cluster, paused bool, cmd *cobra.Command) *cobra.Command {
	var out output.Flag
	cmd.Args, cmd.Annotations = cobra.ExactArgs(1), command.Sets("policy")
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		w, err := backupops.Policies(s).Pause(ctx, args[0], paused)
		if err != nil {
			return err
		}
		return out.Result(w, "")
	})
	return out.On(cmd)
}

func remove(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r backupops.RemovePolicy
	cmd := &cobra.Command{
		Use: "rm POLICY", Short: "Remove a policy", Args: cobra.ExactArgs(1),
		Long: `Remove a policy, and cancel its tasks. Its backups stay, and so do its snapshots unless you add
--drop-snapshots. They no longer expire, not even under a new policy of the same name.`,
		Example: "  cairn protect rm prod\n  cairn protect rm prod --drop-snapshots",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			w, err := backupops.Policies(s).Remove(ctx, r)
			if err != nil {
				return err
			}
			return out.Result(w, "")
		}),
	}
	return out.On(command.Bind(cmd, &r))
}

func run(c *command.Cluster) *cobra.Command {
	return request(c, false, &cobra.Command{
		Use: "run POLICY [NAME...]", Short: "Run a policy now",
		Long: `Run a policy now, for all its volumes and VMs or for the named ones. Each gets a snapshot and, if
the policy has a repository, a backup. The command waits for the runs, and fails if one of them does,
or if the policy names a volume or VM that does not exist.

The runs belong to the policy, so Ctrl-C does not cancel them. They do not move its schedule.`,
		Example: "  cairn protect run prod\n  cairn protect run prod db metadata",
	})
}

func drill(c *command.Cluster) *cobra.Command {
	return request(c, true, &cobra.Command{
		Use: "drill POLICY [NAME...]", Short: "Test now that a policy's newest backups can be restored",
		Long: `Read the newest backup of each volume and VM of a policy, or of the named ones, and compare it with
the snapshot that it was made from. If the policy has --boot, VMs are also restored to temporary volumes
and started without NICs. The command waits for the drills, and fails if one of them does.

A policy's drills run one at a time. Only --boot needs free space. Ctrl-C does not cancel them.`,
		Example: "  cairn protect drill prod\n  cairn protect drill prod web",
	})
}

func request(c *command.Cluster, drill bool, cmd *cobra.Command) *cobra.Command {
	var out output.Flag
	r := backupops.RequestRuns{Drill: drill}
	cmd.Args = cobra.MinimumNArgs(1)
	cmd.RunE = c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
		r.Policy, r.Names = args[0], args[1:]
		subjects, err := backupops.Policies(s).Request(ctx, r)
		if subjects == nil || r.Detach && !out.JSON() {
			return err
		}
		header, rows := subjectTable(subjects)
		return errors.Join(out.Show(subjects, header, rows), err)
	})
	return out.On(command.Bind(cmd, &r))
}
