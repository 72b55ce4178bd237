// This file implements `cairn host devices`.

package host

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

func hostDevicesCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "devices NAME", Short: "List a host's block devices, and what each one holds", Args: cobra.ExactArgs(1),
		Long: `List the drives, partitions and logical volumes of a host, to choose one for "cairn store add" or
"cairn store replace". A device that is free can be used as it is. One that is partitioned or has a
signature needs --erase. The others cannot be used.`,
		Example: "  cairn host devices host-2\n  cairn host devices host-2 -o json",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			found, err := clusterops.Hosts(s).Devices(ctx, clusterops.ListHostDevices{Name: args[0]})
			if err != nil {
				return err
			}
			var rows [][]string
			for _, d := range found.Devices {
				rows = append(rows, []string{d.Device, ids.FormatSize(d.SizeBytes), units.Dash(d.Model), units.Dash(d.Serial), d.State, units.Dash(d.Detail), d.Path})
			}
			if found.Omitted > 0 {
				command.Say("warning: the list omits %s; run lsblk on the host to see all", units.Count(int(found.Omitted), "device"))
			}
			return out.Show(found, []string{"DEVICE", "SIZE", "MODEL", "SERIAL", "STATE", "DETAIL", "PATH"}, rows)
		}),
	})
}
