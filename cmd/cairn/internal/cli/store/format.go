// This file implements `cairn store format`.

package store

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// formatWait allows for reserving a large file.
const formatWait = 10 * time.Minute

func storeFormatCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.FormatStore
	var out output.Flag
	cmd := &cobra.Command{
		Use: "format PATH --host HOST", Short: "Create an empty store on a replaced or foreign disk", Args: cobra.ExactArgs(1),
		Long: `Create an empty store on a disk of a running host, and print the store's ID. PATH must be the path of
a [[store]] in that host's configuration.

A host formats a newly configured path automatically when it starts. It never formats a path where it
had a store before, because that disk may only be unmounted or slow to appear. Use this command
after you replace such a disk.

A disk that contains any data, such as a store of another cluster, requires --erase. A store that is
in use, or that the host can use, is never formatted.`,
		Example: "  cairn store format /dev/disk/by-id/nvme-eui.0025385b --host host-2\n  cairn store format /srv/cairn/store-1 --host host-4 --erase",
		RunE: c.Run(formatWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Path = args[0]
			return format(ctx, s, &out, r)
		}),
	}
	command.Bind(cmd, &r)
	return out.On(cmd)
}

func format(ctx context.Context, s *admin.Session, out *output.Flag, r clusterops.FormatStore) error {
	id, err := clusterops.Stores(s).Format(ctx, r)
	if err != nil {
		return err
	}
	return out.Result(map[string]string{"id": id, "host": r.Host, "path": r.Path}, id)
}
