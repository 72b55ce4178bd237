// This file implements `cairn snapshot hold` and `release`.

package snapshot

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func snapshotHold(c *command.Cluster) *cobra.Command {
	return holdCommand(c, volumeops.SnapshotService.Hold, &cobra.Command{
		Use: "hold VOLUME@SNAPSHOT", Short: "Protect a snapshot from deletion",
		Long: `Add a hold to a snapshot. Until all its holds are released, nobody can delete the snapshot or remove
its volume, and no policy expires it. "cairn snapshot ls" shows the holds.`,
		Example: "  cairn snapshot hold db@monday\n  cairn snapshot hold db@monday --name audit-2026",
	})
}

func snapshotRelease(c *command.Cluster) *cobra.Command {
	return holdCommand(c, volumeops.SnapshotService.Release, &cobra.Command{
		Use: "release VOLUME@SNAPSHOT", Short: "Release a hold on a snapshot",
		Long:    "Release a hold on a snapshot. The snapshot can be deleted once it has no holds left.",
		Example: "  cairn snapshot release db@monday\n  cairn snapshot release db@monday --name audit-2026",
	})
}

// holdCommand completes a command that changes one hold of one snapshot.
func holdCommand(c *command.Cluster, change func(volumeops.SnapshotService, context.Context, volumeops.SnapshotHold) error, cmd *cobra.Command) *cobra.Command {
	var r volumeops.SnapshotHold
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) (err error) {
		if r.Volume, r.Snapshot, err = volumeops.WantSnapshot(args[0]); err != nil {
			return err
		}
		return change(volumeops.Snapshots(s), ctx, r)
	})
	return command.Bind(cmd, &r)
}
