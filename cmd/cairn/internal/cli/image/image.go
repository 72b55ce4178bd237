// Package image implements `cairn image`.
package image

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn image`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "image", Short: "Manage base images for new VMs"}, imageImport(c), imageList(c), imageRemove(c),
		imageShare(c), imageUnshare(c), command.Alias("create", "cairn image import", imageImport(c)))
}

func imageImport(c *command.Cluster) *cobra.Command {
	var r volumeops.ImportImage
	cmd := &cobra.Command{
		Use: "import NAME FILE|URL", Short: "Import a base image from a file or URL", Args: cobra.ExactArgs(2),
		Long: `Import a base image from a file or URL. Create VMs from it with "cairn vm create web --image NAME".

The command accepts every format that "cairn volume import" does. --sha256 verifies the file as it
was published, before it is unpacked.

An image is stored as a volume with a snapshot. VMs get clones of that snapshot, so no data is copied.

` + command.ImportHelp,
		Example: "  cairn image import debian-12 debian-12-genericcloud-amd64.qcow2\n  cairn image import alpine https://example.net/alpine.qcow2 --sha256 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08",
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := image.ParseSHA256(r.SHA256); err != nil && cmd.Flags().Changed("sha256") { // even if it is empty
				return err
			}
			return c.With(cmd.Context(), volumeops.ImageWait, func(ctx context.Context, s *admin.Session) error {
				r.Name, r.Path = args[0], args[1]
				return volumeops.Images(s).Import(ctx, r)
			})
		},
	}
	command.Bind(cmd, &r)
	return c.AsTask(c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		var found any
		err := volumeops.Images(s).Each(ctx, func(g volumeops.Golden) {
			if g.Name == args[0] {
				found = g
			}
		})
		return found, err
	}))
}

func imageList(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List images", Args: cobra.NoArgs,
		Example: "  cairn image ls",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, _ []string) error {
			l := out.List("IMAGE", "SIZE", "CREATED", "SOURCE", "CLONES", "SHARED WITH")
			return l.End(volumeops.Images(s).Each(ctx, func(g volumeops.Golden) {
				l.Add(g, g.Name, ids.FormatSize(g.SizeBytes), g.Created, units.Dash(output.Cell(g.From)), units.Dash(strings.Join(g.Clones, ",")), sharedWith(g))
			}))
		}),
	})
}

func imageRemove(c *command.Cluster) *cobra.Command {
	var r volumeops.RemoveImage
	return command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Delete an image that has no clones; it can be undeleted for a day", Args: cobra.ExactArgs(1),
		Example: "  cairn image rm debian-11",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Images(s).Remove(ctx, r)
		}),
	}, &r)
}
