// This file implements `cairn store compression`.

package store

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func storeCompressionCommand(c *command.Cluster) *cobra.Command {
	var set clusterops.SetCompression
	var out output.Flag
	cmd := &cobra.Command{
		Use: "compression", Short: "Show or set whether stores compress their older blocks", Args: cobra.NoArgs,
		Long: `Show or set whether the cluster's stores compress their older blocks. It is on in new clusters. An
upgraded cluster can turn it on once its upgrade is finished. Turning it off leaves compressed blocks
as they are. Thick and encrypted volumes are never compressed.`,
		Example: "  cairn store compression\n  cairn store compression --set on",
	}
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
		if err := clusterops.Stores(s).SetCompression(ctx, set); err != nil {
			return err
		}
		now, err := clusterops.Stores(s).Compression(ctx)
		if err != nil {
			return err
		}
		return out.Result(now, "compression: "+now.Compression)
	})
	command.Bind(cmd, &set)
	return out.On(cmd)
}
