// This file implements `cairn volume import` and `cairn volume export`.

package volume

import (
	"context"
	"os"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

var _ volumeops.Reader = (*volumeops.LentReader)(nil)

// Export returns `cairn volume export`.
func Export(c *command.Cluster) *cobra.Command {
	var to volumeops.ExportVolume
	cmd := &cobra.Command{
		Use: "export NAME FILE", Short: "Export a volume or snapshot to a sparse raw image file", Args: cobra.ExactArgs(2),
		Long: `Export a volume or snapshot to a new, sparse raw image file. The file appears when it is complete.
If FILE is -, the image is written to standard output, with zeros for holes.

The image shows the volume at one instant. A volume in use is read from a temporary snapshot. The image
is not encrypted, so an encrypted volume needs --no-encrypt.`,
		Example: "  cairn volume export root root.raw\n  cairn volume export root@monday root.raw\n  cairn volume export root@monday - | zstd > root.raw.zst",
		RunE: c.Run(volumeops.ImageWait, func(ctx context.Context, s *admin.Session, args []string) error {
			if to.Path = args[1]; to.Path == "-" {
				return volumeops.Volumes(s).ExportStream(ctx, args[0], os.Stdout, to)
			}
			return volumeops.Volumes(s).Export(ctx, args[0], to)
		}),
	}
	return command.Bind(command.WithFile(cmd), &to)
}

func volumeImport(c *command.Cluster) *cobra.Command {
	var r volumeops.ImportVolume
	cmd := &cobra.Command{
		Use:   "import NAME FILE",
		Short: "Create a volume from a disk image",
		Long: `Create a volume from a disk image. FILE may be an HTTP or HTTPS URL. If it is -, the image is read
from standard input.

The suffix of FILE gives the format: raw, iso, or any format that qemu-img reads (qcow2, vmdk, vdi,
vhd, vhdx, …). The image may be compressed (gz, xz, zst, bz2) or in an archive (ova, tar, zip).
Holes and zeros stay unallocated. An image that refers to other files, such as a backing file, is
refused.

A device, a pipe or a file with another suffix, such as img, is raw. If it looks like another format,
it is refused until you give --format, because a guest can write an image to its own disk. With
--format raw and --size, piped input is written directly, without a temporary file.

` + command.ImportHelp,
		Example: "  cairn volume import root debian.raw\n  cairn volume import root debian.qcow2 --size 20G\n  cairn volume import root https://example.net/debian.raw.xz --detach\n  ssh old cat /dev/vg/root | cairn volume import root -",
		Args:    cobra.ExactArgs(2),
		RunE: c.Run(volumeops.ImageWait, func(ctx context.Context, s *admin.Session, args []string) error {
			if err := volumeops.Volumes(s).Unnamed(ctx, args[0]); err != nil && !s.Repeat.IfNotExists { // before anything is unpacked
				return err
			}
			r.Name = args[0]
			return volumeops.Volumes(s).Import(ctx, r, image.Source{Path: args[1], In: os.Stdin, Say: command.Say, Web: true})
		}),
	}
	command.Local(command.Bind(cmd, &r), "it concerns a pipe or a local file", "allow-truncated", "plain-temp")
	return c.AsTask(c.WithVolume(cmd, command.Arg(0)))
}
