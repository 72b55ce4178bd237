// This file implements `cairn vm cdrom`, and the flag --cdrom.

package vm

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

// discsFlag collects the images of a repeated --cdrom. An empty value adds no drive.
type discsFlag []string

func (d *discsFlag) String() string { return strings.Join(*d, ",") }
func (d *discsFlag) Type() string   { return "stringArray" }

func (d *discsFlag) Set(image string) error {
	if image != "" {
		*d = append(*d, image)
	}
	return nil
}

func cdrom(c *command.Cluster) *cobra.Command {
	var drive string
	insert := &cobra.Command{
		Use: "insert NAME IMAGE", Short: "Insert an ISO image into a CD-ROM drive, even while the VM runs", Args: cobra.ExactArgs(2),
		Long: `Insert an ISO image into a CD-ROM drive, even while the VM runs. It replaces any disc in the drive.
A stopped VM gets a new drive if it has none, or if --drive names the next one.`,
		Example: "  cairn vm cdrom insert win drivers\n  cairn vm cdrom insert win drivers --drive cdrom1",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.VMs().InsertDisc(ctx, args[0], drive, args[1])
		}),
	}
	insert.Flags().StringVar(&drive, "drive", "", "drive, such as cdrom1 (default: the first empty drive, or the only drive)")
	eject := &cobra.Command{
		Use: "eject NAME", Short: "Eject a disc, even if the guest has mounted it; the drive stays", Args: cobra.ExactArgs(1),
		Example: "  cairn vm cdrom eject win\n  cairn vm cdrom eject win --drive cdrom1",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.VMs().EjectDisc(ctx, args[0], drive)
		}),
	}
	eject.Flags().StringVar(&drive, "drive", "", "drive, such as cdrom1 (default: the only drive with a disc)")
	return command.Group(&cobra.Command{Use: "cdrom", Short: "Insert and eject discs; \"cairn vm show\" lists a VM's drives"}, withVM(c, insert), withVM(c, eject))
}
