// This file implements `cairn vm migrate`.

package vm

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/proto/ids"
)

// migrateWait is how long `cairn vm migrate` waits. The migration itself continues after that.
const migrateWait = 35 * time.Minute

func migrate(c *command.Cluster) *cobra.Command {
	var how vmops.MigrateVM
	var cancel bool
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "migrate NAME", Short: "Live-migrate a VM to another host", Args: cobra.ExactArgs(1),
		Long: `Live-migrate a running VM to another host. Its memory is copied, its volumes are handed over, and it
pauses briefly. A guest that writes its memory faster than it can be copied is slowed down until the
migration finishes. If the migration fails, the VM keeps running on its current host, and the command
reports the reason. A paused VM stays paused.

The target needs the same release of QEMU or a newer one, the same accelerator, and the VM's CPU
vendor, model and flags. Otherwise, use --cold to shut the guest down and start it on the target.

Interrupting the command does not stop the migration; --cancel does.`,
		Example: "  cairn vm migrate web\n  cairn vm migrate web --to host-2 --bandwidth 50M\n  cairn vm migrate web --cancel\n  cairn vm migrate web --to host-2 --cold",
		PreRunE: func(cmd *cobra.Command, args []string) error {
			for _, flag := range []string{"to", "host", "cold", "bandwidth", "across-vendors"} {
				if cancel && cmd.Flags().Changed(flag) {
					return command.Usagef("--cancel leaves VM %s on its current host, so it cannot be used with --%s: leave out one of the two", args[0], flag)
				}
			}
			return nil
		},
		RunE: c.Run(migrateWait, func(ctx context.Context, s *admin.Session, args []string) error {
			if cancel {
				w, err := vmops.VMs(s).CancelMigration(ctx, args[0])
				if err != nil {
					return err
				}
				return out.Result(w, "")
			}
			how.VM = args[0]
			w, err := vmops.VMs(s).Migrate(ctx, how)
			if err != nil {
				return err
			}
			rows := [][]string{{"VM", w.VM}, {"from", w.From}, {"to", w.To}, {"live", fmt.Sprint(w.Live)}, {"took", fmt.Sprintf("%.1f s", w.Seconds)}}
			if w.Live {
				rows = append(rows, []string{"downtime", fmt.Sprintf("%.0f ms", w.StillMs)}, []string{"memory sent", ids.FormatSize(w.Sent)})
			}
			return out.Show(w, nil, append(rows, []string{"reason", w.Reason}))
		}),
	})
	aliasFlag(command.Bind(cmd, &how), "host", "to")
	cmd.Flags().BoolVar(&cancel, "cancel", false, "cancel the VM's live migration and leave it on its current host")
	cmd.MarkFlagsMutuallyExclusive("to", "host", "cancel")
	cmd.MarkFlagsMutuallyExclusive("cold", "bandwidth", "cancel")
	return cmd
}
