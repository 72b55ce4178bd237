// This file implements `cairn volume rollback`, `clone` and `flatten`.

package volume

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Rollback returns `cairn volume rollback`.
func Rollback(c *command.Cluster) *cobra.Command {
	var r volumeops.RollbackVolume
	return command.Bind(&cobra.Command{
		Use: "rollback VOLUME@SNAPSHOT", Short: "Roll a detached volume back to a snapshot", Args: cobra.ExactArgs(1),
		Long: `Roll a detached volume back to a snapshot, including its size at that time. Its previous
contents are kept for 24 hours, as a snapshot that "cairn snapshot ls --all" lists. Roll back to that
snapshot to undo the rollback, or delete it to free its space.`,
		Example: "  cairn volume rollback db@monday",
		RunE: func(cmd *cobra.Command, args []string) error {
			v, snap, err := volumeops.WantSnapshot(args[0])
			if err != nil {
				return err
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				r.Volume, r.Snapshot = v, snap
				return volumeops.Snapshots(s).Rollback(ctx, r)
			})
		},
	}, &r)
}

// Clone returns `cairn volume clone`.
func Clone(c *command.Cluster) *cobra.Command {
	var r volumeops.CloneSnapshot
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "clone VOLUME@SNAPSHOT NEW", Short: "Create a volume as a copy-on-write clone of a snapshot", Args: cobra.ExactArgs(2),
		Long: `Create a volume as a copy-on-write clone of a snapshot. No data is copied: until you flatten the
clone, it reads unmodified blocks from the parent snapshot.

A clone of an encrypted volume has its own key. If such a clone belongs to another tenant (--tenant),
it must not keep using the parent's key, so its data is copied in the background. You can use the
clone meanwhile.`,
		Example: "  cairn volume import debian debian.qcow2\n  cairn snapshot create debian@gold\n  cairn volume clone debian@gold vm1\n  cairn volume clone debian@gold acme-vm1 --tenant acme",
		RunE: func(cmd *cobra.Command, args []string) error {
			v, snap, err := volumeops.WantSnapshot(args[0])
			if err != nil {
				return err
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				r.Volume, r.Snapshot, r.Name = v, snap, args[1]
				clone, err := volumeops.Snapshots(s).Clone(ctx, r)
				if err != nil || !out.JSON() {
					return err
				}
				return out.Show(volumeops.ViewVolume(clone), nil, nil)
			})
		},
	})
	return command.Bind(cmd, &r)
}

func volumeFlatten(c *command.Cluster) *cobra.Command {
	var r volumeops.FlattenVolume
	cmd := &cobra.Command{
		Use: "flatten NAME", Short: "Make a clone independent of its parent snapshot", Args: cobra.ExactArgs(1),
		Long: `Copy all data that a clone still reads from its parent snapshot, and remove the dependency. The clone
may be in use. Delete the clone's own snapshots first, because they also read from the parent.

` + command.TaskHelp + ` A flatten that was cancelled keeps what it has copied.`,
		Example: "  cairn volume flatten vm1\n  cairn volume flatten vm1 --detach",
		RunE: c.Run(volumeops.ReclaimWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Volumes(s).Flatten(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	return c.AsTask(cmd)
}
