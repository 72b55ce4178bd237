// This file implements `cairn vm cdrom`.

package vm

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func cdrom(c *command.Cluster) *cobra.Command {
	var in vmops.InsertDisc
	var out vmops.EjectDisc
	insert := &cobra.Command{
		Use: "insert NAME IMAGE", Short: "Insert an ISO image into a CD-ROM drive, even while the VM runs", Args: cobra.ExactArgs(2),
		Long: `Insert an ISO image into a CD-ROM drive, even while the VM runs. It replaces any disc in the drive.
A stopped VM gets a new drive if it has none, or if --drive names the next one.`,
		Example: "  cairn vm cdrom insert win drivers\n  cairn vm cdrom insert win drivers --drive cdrom1",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			in.VM, in.Image = args[0], args[1]
			return vmops.VMs(s).InsertDisc(ctx, in)
		}),
	}
	eject := &cobra.Command{
		Use: "eject NAME", Short: "Eject a disc, even if the guest has mounted it; the drive stays", Args: cobra.ExactArgs(1),
		Example: "  cairn vm cdrom eject win\n  cairn vm cdrom eject win --drive cdrom1",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			out.VM = args[0]
			return vmops.VMs(s).EjectDisc(ctx, out)
		}),
	}
	return command.Group(&cobra.Command{Use: "cdrom", Short: "Insert and eject discs; \"cairn vm show\" lists a VM's drives"},
		withVM(c, command.Bind(insert, &in)), withVM(c, command.Bind(eject, &out)))
}
