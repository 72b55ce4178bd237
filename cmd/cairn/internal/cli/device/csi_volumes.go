// This file implements `cairn csi pv` and `cairn csi undelete`.

package device

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/csi"
)

func csiPV(c *command.Cluster) *cobra.Command {
	return printsManifest(c, &cobra.Command{
		Use: "pv VOLUME", Short: "Print a PersistentVolume for an existing volume",
		Long: `Print the manifest of a PersistentVolume for an existing volume, and of a claim that is bound to it.
The volume stays when the claim is deleted, unless you give --delete.`,
		Example: "  cairn csi pv db --claim shop/db | kubectl apply -f -",
	}, func(_ context.Context, _ *admin.Session, volume string) (string, error) { return volume, nil })
}

func csiUndelete(c *command.Cluster) *cobra.Command {
	return printsManifest(c, &cobra.Command{
		Use: "undelete NAMESPACE/CLAIM", Short: "Restore the volume of a deleted claim, and print its manifest",
		Long: `Restore the volume of a deleted claim, and print the manifest of a PersistentVolume and a claim for it.
Instead of the claim, you can name its former PersistentVolume, or the volume.`,
		Example: "  cairn csi undelete shop/db --class cairn --delete | kubectl apply -f -",
	}, csi.Undelete)
}

// printsManifest makes cmd print the manifest for the volume that find returns for its argument.
func printsManifest(c *command.Cluster, cmd *cobra.Command, find func(context.Context, *admin.Session, string) (string, error)) *cobra.Command {
	var r csi.Static
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) (err error) {
		if err := r.Check(); err != nil {
			return err
		}
		if r.Volume, err = find(ctx, s, args[0]); err != nil {
			return err
		}
		manifest, err := csi.Manifest(ctx, s, r)
		if err == nil {
			_, err = fmt.Print(manifest)
		}
		return err
	})
	f := cmd.Flags()
	f.StringVar(&r.Claim, "claim", "", "claim to create, as NAMESPACE/NAME (default: the volume's former claim, if any)")
	f.StringVar(&r.Class, "class", "", "StorageClass, which a claim needs in order to be expanded")
	f.StringVar(&r.Format, "format", "", "what is on the volume: ext4, xfs or block (default: as for its former claim, or ext4)")
	f.BoolVar(&r.ReadOnly, "read-only", false, "mount the volume read-only")
	f.BoolVar(&r.Delete, "delete", false, "let the driver delete the volume with its claim")
	return cmd
}
