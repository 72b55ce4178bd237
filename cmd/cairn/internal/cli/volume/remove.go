// This file implements `cairn volume rm`, `undelete` and `purge`.

package volume

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func volumeRemove(c *command.Cluster) *cobra.Command {
	var keep time.Duration
	var now, force bool
	cmd := &cobra.Command{
		Use: "rm NAME…", Short: "Delete volumes; they can be undeleted for a day", Args: cobra.MinimumNArgs(1),
		Example: "  cairn volume rm old\n  cairn volume undelete old\n  cairn volume rm scratch --now",
		RunE: func(cmd *cobra.Command, args []string) error {
			if now {
				keep = 0
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				var errs []error
				for _, name := range args {
					errs = append(errs, s.Volumes().Remove(ctx, name, keep, force))
				}
				return errors.Join(errs...)
			})
		},
	}
	units.SpanVar(cmd.Flags(), &keep, "keep", command.Keep, "period during which the volume can be undeleted, such as 12h or 7d")
	cmd.Flags().BoolVar(&now, "now", false, "delete permanently: at once for an administrator, otherwise after the minimum undelete period")
	cmd.Flags().BoolVar(&force, "force", false, "delete even if a client is reading one of its snapshots, or it is attached on a lost host")
	return cmd
}

func volumeUndelete(c *command.Cluster) *cobra.Command {
	var name string
	cmd := &cobra.Command{
		Use: "undelete NAME|id:N", Short: "Undelete a volume", Args: cobra.ExactArgs(1),
		Example: "  cairn volume ls --deleted\n  cairn volume undelete id:7 --name db-old",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.Volumes().Undelete(ctx, args[0], name)
		}),
	}
	cmd.Flags().StringVar(&name, "name", "", "new name of the volume (default: its old name)")
	return c.WithVolume(cmd, func(args []string) string { return cmp.Or(name, args[0]) })
}

func volumePurge(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "purge NAME|id:N", Short: "Permanently remove a deleted volume now", Args: cobra.ExactArgs(1),
		Example: "  cairn volume purge id:7",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.Volumes().Purge(ctx, args[0])
		}),
	}
}
