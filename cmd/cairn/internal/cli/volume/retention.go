// This file implements `cairn volume retention`.

package volume

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func volumeRetention(c *command.Cluster) *cobra.Command {
	var set volumeops.SetRetention
	var out output.Flag
	cmd := &cobra.Command{
		Use: "retention", Short: "Show or set the minimum undelete period", Args: cobra.NoArgs,
		Long: `Show or set the cluster's minimum undelete period. Deleted volumes and VMs, and the data that a shrink
discards, are kept at least this long, even with --now. Only administrators bypass the period, and only
they can change it. A change applies to later deletions.`,
		Example: "  cairn volume retention\n  cairn volume retention --minimum 3d\n  cairn volume retention --minimum 0   # none",
	}
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
		if err := volumeops.Volumes(s).SetRetention(ctx, set); err != nil {
			return err
		}
		r, err := volumeops.Volumes(s).Retention(ctx)
		if err != nil {
			return err
		}
		if r.MinimumSeconds == 0 {
			return out.Result(r, "minimum undelete period: none")
		}
		return out.Result(r, "minimum undelete period: "+units.Span(time.Duration(r.MinimumSeconds)*time.Second))
	})
	command.Bind(cmd, &set)
	return out.On(cmd)
}
