// This file implements `cairn store add` and `cairn store replace`.

package store

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func storeAddCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var d clusterops.AddStore
	return out.On(command.Bind(&cobra.Command{
		Use: "add PATH", Short: "Add a disk to a running host", Args: cobra.ExactArgs(1),
		Long: `Create a store on a block device, or in a new file of --size, and print the store's ID. The host adds
the disk to its configuration file and uses it without a restart.

A disk that contains any data requires --erase. A mounted device and a store that the cluster uses
are never erased.`,
		Example: "  cairn store add /dev/disk/by-id/nvme-eui.0025385b\n  cairn store add /srv/cairn/store-2 --size 2T --host host-2",
		RunE: c.Run(formatWait, func(ctx context.Context, s *admin.Session, args []string) error {
			d.Path = args[0]
			added, err := clusterops.Stores(s).Add(ctx, d)
			if err != nil {
				return err
			}
			return out.Result(added, added.ID)
		}),
	}, &d))
}

func storeReplaceCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var d clusterops.ReplaceStore
	return c.AsTask(out.On(command.Bind(&cobra.Command{
		Use: "replace [OLD] PATH", Short: "Replace a working or failed disk of a running host",
		Long: `Create a store at PATH on the host of store OLD, move OLD's replicas to it, verify it, and remove OLD.
The command prints the new store's ID. Pull a working disk only when it says "safe to remove".

OLD is a store's ID or path. The new disk must be empty and large enough, and gets OLD's settings
unless you give others. PATH may be OLD's own path if that disk has failed and was swapped.

` + command.TaskHelp + ` The replicas keep moving then, unless
you run "cairn store resume".

With only PATH and --host, the command is the same as "cairn store format".`,
		Example: "  cairn store replace 63978029 /dev/disk/by-id/nvme-eui.0025385b\n  cairn store replace /srv/a/store /srv/b/store --size 4T --detach",
		Args:    cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			d.Path = args[len(args)-1]
			if len(args) == 1 && (d.Host == "" || d.SizeBytes > 0 || d.Thin || d.Class != "" || command.FlagGiven(cmd, "detach")) {
				return command.Usagef("give the store to replace and the path of the new disk")
			}
			return c.With(cmd.Context(), command.Long, func(ctx context.Context, s *admin.Session) error {
				if len(args) == 1 {
					return format(ctx, s, &out, clusterops.FormatStore{Host: d.Host, Path: d.Path, Erase: d.Erase})
				}
				d.Old = args[0]
				if id := storeAt(d.Old); id != "" && d.Host == "" && d.Old != d.Path { // the path may be an alias
					d.Old = id
				}
				done, err := clusterops.Stores(s).Replace(ctx, d)
				if err != nil {
					return err
				}
				return out.Result(done, done.ID)
			})
		},
	}, &d)))
}

// storeAt returns the ID of the store on a device of this machine, or "".
func storeAt(path string) string {
	if !strings.HasPrefix(path, "/dev/") {
		return ""
	}
	if found, err := mount.Probe(path); err == nil && found.Content == mount.OneStore {
		return found.Label.ID.String()
	}
	return ""
}
