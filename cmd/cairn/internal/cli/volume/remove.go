// This file implements `cairn volume rm`, `undelete` and `purge`.

package volume

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func volumeRemove(c *command.Cluster) *cobra.Command {
	var r volumeops.RemoveVolume
	cmd := &cobra.Command{
		Use: "rm NAME…", Short: "Delete volumes; they can be undeleted for a day", Args: cobra.MinimumNArgs(1),
		Example: "  cairn volume rm old\n  cairn volume undelete old\n  cairn volume rm scratch --now",
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				var errs []error
				for _, r.Name = range args {
					errs = append(errs, volumeops.Volumes(s).Remove(ctx, r))
				}
				return errors.Join(errs...)
			})
		},
	}
	return command.Bind(cmd, &r)
}

func volumeUndelete(c *command.Cluster) *cobra.Command {
	var r volumeops.UndeleteVolume
	cmd := &cobra.Command{
		Use: "undelete NAME|id:N", Short: "Undelete a volume", Args: cobra.ExactArgs(1),
		Example: "  cairn volume ls --deleted\n  cairn volume undelete id:7 --name db-old",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Volumes(s).Undelete(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	return c.WithVolume(cmd, func(args []string) string { return cmp.Or(r.NewName, args[0]) })
}

func volumePurge(c *command.Cluster) *cobra.Command {
	var r volumeops.PurgeVolume
	return command.Bind(&cobra.Command{
		Use: "purge NAME|id:N", Short: "Permanently remove a deleted volume now", Args: cobra.ExactArgs(1),
		Example: "  cairn volume purge id:7",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Volumes(s).Purge(ctx, r)
		}),
	}, &r)
}
