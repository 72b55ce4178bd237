// This file implements `cairn volume trust`.

package volume

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func volumeTrust(c *command.Cluster) *cobra.Command {
	var r volumeops.TrustVolumes
	var all bool
	cmd := &cobra.Command{
		Use: "trust NAME... | --all", Short: "Open volumes after a metadata restore, or clear a recovery warning",
		Args: func(cmd *cobra.Command, args []string) error {
			if all {
				return cobra.ExactArgs(0)(cmd, args)
			}
			return cobra.MinimumNArgs(1)(cmd, args)
		},
		Long: `Open volumes that are closed because the metadata was restored, or went back in time. Start all
hosts first.

The command takes each volume's name, size, snapshots, chunks and encryption keys from the stores, so
that the volume is as it last was. With --all, it also recreates the volumes that only the stores have.
The parents of a clone are opened with it. A volume whose state cannot be determined stays closed.

For an open volume, the command clears the data loss warning of "cairn volume recover".

With --header, the command only makes hosts believe the encryption header that the volume's stores
have now, and the unencrypted blocks that it allows. Use it only if you know that no store was
tampered with. It takes effect at the next attach.`,
		Example: "  cairn volume trust db web\n  cairn volume trust --all",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			return volumeops.Volumes(s).TrustNamed(ctx, args, r)
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "open every volume that is closed after a metadata restore")
	command.Bind(cmd, &r)
	for _, other := range []string{"all", "force", "parent"} {
		cmd.MarkFlagsMutuallyExclusive("header", other)
	}
	return cmd
}
