// Package snapshot implements `cairn snapshot` and its older spelling, `cairn volume snapshot`.
// Rolling back, cloning, comparing and exporting are implemented by package volume.
package snapshot

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn snapshot`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "snapshot", Short: "Manage snapshots of volumes"}, snapshotCreate(c), snapshotList(c), snapshotRemove(c), snapshotHold(c), snapshotRelease(c))
}

// VolumeSnapshot returns `cairn volume snapshot`, which both creates a snapshot and has subcommands.
func VolumeSnapshot(c *command.Cluster) *cobra.Command {
	cmd := command.Alias("snapshot", "cairn snapshot create", snapshotCreate(c))
	cmd.Args = cobra.ArbitraryArgs
	for _, sub := range []*cobra.Command{snapshotCreate(c), snapshotList(c), snapshotRemove(c)} {
		cmd.AddCommand(command.Alias(sub.Name(), "cairn snapshot "+sub.Name(), sub))
	}
	return cmd
}

func snapshotCreate(c *command.Cluster) *cobra.Command {
	var r volumeops.CreateSnapshot
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "create VOLUME[@NAME]…", Short: "Create a snapshot of one or more volumes", Args: cobra.MinimumNArgs(1),
		Long: `Create a snapshot of a volume, or of several volumes at the same instant. No data is copied. The
volumes may be in use; their writes pause briefly for a flush.

Name the snapshot with VOLUME@NAME or with --name. You can attach a snapshot read-only ("cairn
volume attach VOLUME@NAME"), clone it, roll back to it, export it and compare it with another.`,
		Example: "  cairn snapshot create db@monday\n  cairn snapshot create db-data db-log --name before-upgrade",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if len(args) == 0 {
				return command.Usagef("name the volumes to snapshot: see `%s --help`", cmd.CommandPath())
			}
			if r.Volumes, r.Name, err = splitNames(args, r.Name); err != nil {
				return err
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				return showSnapshot(ctx, s, r, &out)
			})
		},
	})
	return command.Bind(cmd, &r)
}

// splitNames returns the volumes in args and the name of their snapshot, which is either flag or
// follows an @ in every argument. Mixing both forms is refused, so that a mistaken
// `cairn volume snapshot delete db@a` cannot create a snapshot.
func splitNames(args []string, flag string) (volumes []string, name string, err error) {
	if !slices.ContainsFunc(args, ids.IsSnapshot) {
		return args, flag, nil
	}
	name = flag
	for _, arg := range args {
		volume, snapshot := ids.ParseName(arg)
		if volume == "" || snapshot == "" {
			return nil, "", command.Usagef("%q is not VOLUME@NAME: write every argument in that form, or none; to delete a snapshot, use `cairn snapshot rm`", arg)
		}
		if name = cmp.Or(name, snapshot); snapshot != name {
			return nil, "", command.Usagef("%s and %s differ: all volumes of one command get one snapshot name", name, snapshot)
		}
		volumes = append(volumes, volume)
	}
	return volumes, name, nil
}

func showSnapshot(ctx context.Context, s *admin.Session, r volumeops.CreateSnapshot, out *output.Flag) error {
	v, err := volumeops.Snapshots(s).Create(ctx, r)
	if err != nil {
		return err
	}
	if out.JSON() {
		return out.Show(v, nil, nil)
	}
	for _, taken := range v.Snapshots {
		fmt.Println(taken)
	}
	command.Say("flushed for %.1f ms while writes continued, cut in %.1f ms; writes were paused for at most %.1f ms", v.FlushedMs, v.CutMs, v.HeldMs)
	return nil
}

func snapshotList(c *command.Cluster) *cobra.Command {
	var r volumeops.ListSnapshots
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "ls [VOLUME]", Aliases: []string{"list"}, Short: "List snapshots", Args: cobra.MaximumNArgs(1),
		Example: "  cairn snapshot ls db\n  cairn snapshot ls -o json",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			var volume *string
			if len(args) == 1 {
				volume = &args[0]
			}
			l := out.List("SNAPSHOT", "SIZE", "TAKEN", "PARENT", "CLONES", "OWNER", "HOLDS")
			return l.End(volumeops.Snapshots(s).Each(ctx, volume, r, func(w volumeops.Snapshot) {
				taken := w.Created
				if w.DataLoss != "" {
					taken += " (possible data loss)"
				}
				l.Add(w, ids.SnapshotName(w.Volume, w.Name), ids.FormatSize(w.SizeBytes), taken, units.Dash(w.Parent), units.Dash(strings.Join(w.Clones, ",")),
					units.Dash(w.Owner), units.Dash(strings.Join(w.Holds, ",")))
			}))
		}),
	})
	return command.Bind(cmd, &r)
}

func snapshotRemove(c *command.Cluster) *cobra.Command {
	var r volumeops.RemoveSnapshots
	cmd := &cobra.Command{
		Use: "rm VOLUME@SNAPSHOT…", Short: "Delete snapshots and reclaim their space", Args: cobra.MinimumNArgs(1),
		Long: `Delete snapshots, in any order. Data that only these snapshots reference is freed. Data that a newer
snapshot or the volume still needs is merged with it, in the background while the volume is attached.

A snapshot that has clones, holds or connected clients is not deleted, and the error names them.`,
		Example: "  cairn snapshot rm db@monday db@tuesday\n  cairn snapshot rm db@monday --wait",
		RunE: c.Run(volumeops.ReclaimWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Snapshots = args
			return volumeops.Snapshots(s).Remove(ctx, r)
		}),
	}
	return command.Bind(cmd, &r)
}
