package image

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
)

func imageShare(c *command.Cluster) *cobra.Command {
	var r volumeops.ShareImage
	cmd := &cobra.Command{
		Use: "share NAME", Short: "Let tenants create VMs and clones from an image", Args: cobra.ExactArgs(1),
		Long: `Let tenants create VMs and clones from an image that belongs to no tenant. They can read all its data
that way, but cannot change or delete it. The command replaces the image's earlier list of tenants.`,
		Example: "  cairn image share debian-12 --all\n  cairn image share windows --tenant acme,globex",
	}
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
		r.Name = args[0]
		return volumeops.Images(s).Share(ctx, r)
	})
	return command.Bind(cmd, &r)
}

func imageUnshare(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "unshare NAME", Short: "Stop sharing an image; its clones keep working", Args: cobra.ExactArgs(1),
		Annotations: command.Sets("image"),
		Example:     "  cairn image unshare debian-11",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return volumeops.Images(s).Unshare(ctx, args[0])
		}),
	}
}

// sharedWith returns the table cell for the tenants that may use an image.
func sharedWith(g volumeops.Golden) string {
	if slices.Contains(g.SharedWith, state.AllTenants) {
		return "all tenants"
	}
	return units.Dash(strings.Join(g.SharedWith, ","))
}
