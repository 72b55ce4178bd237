// This file implements `cairn protect set`.

package protect

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func set(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r backupops.SetPolicy
	cmd := &cobra.Command{
		Use: "set POLICY", Short: "Create or change a policy", Args: cobra.ExactArgs(1),
		Long: `Create a policy, or change the settings that you specify. An empty value, as in --tag=, clears one.

A policy protects the volumes and VMs that you name, and those that match --tag and --tenant. If a
disk of a VM matches, the whole VM is protected. Each run takes a snapshot, backs it up if a backup is
due, and deletes the recovery points that the retention no longer keeps.

A retention is a count for each tier: last, hourly, daily, weekly, monthly and yearly. For example,
daily=7 keeps the first point of each of the last 7 days that have one. A shorter retention takes
effect after 24 hours. All times are UTC.

With --from, the policy selects among another cluster's backups in that repository instead. It keeps a
standby of each volume and VM, and each run updates it to the newest backup.`,
		Example: `  cairn protect set local --all --every 1h --keep hourly=24,daily=7
  cairn protect set prod --tag env=prod --metadata --every 1h --keep hourly=24 --to offsite --backup-at 02:00 --keep-backups daily=7,weekly=4,monthly=12 --drill 30d
  cairn protect set prod --drill 7d --boot
  cairn protect set dr --from site-a --all --every 1m --keep hourly=24`,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			w, err := backupops.Policies(s).Set(ctx, r)
			if err != nil {
				return err
			}
			return out.Result(w, "")
		}),
	}
	return out.On(command.Bind(cmd, &r))
}
