// This file implements `cairn volume diff` and `cairn volume map`.

package volume

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Diff returns `cairn volume diff`.
func Diff(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "diff VOLUME@SNAPSHOT [VOLUME@SNAPSHOT|VOLUME]", Short: "List the ranges that changed between two snapshots, or since a snapshot", Args: cobra.RangeArgs(1, 2),
		Long: `List the byte ranges that were written between two snapshots of a volume, or since a snapshot. With
a single snapshot or volume, list all of its data.

The command reads no data, only the layers' indexes. A block that was overwritten with identical
data therefore counts as changed.`,
		Example: "  cairn volume diff db@monday db@tuesday\n  cairn volume diff db@monday db -o json\n  cairn volume diff db@monday",
		RunE: func(cmd *cobra.Command, args []string) error {
			var v volumeops.CompareVolume
			v.Volume, v.To = ids.ParseName(args[len(args)-1])
			if len(args) == 2 {
				of, from, err := volumeops.WantSnapshot(args[0])
				if err != nil {
					return err
				}
				if v.From = from; of != v.Volume {
					return command.Usagef("%s and %s belong to different volumes; only snapshots of one volume can be compared", args[0], args[1])
				}
			}
			return c.With(cmd.Context(), volumeops.ImageWait, func(ctx context.Context, s *admin.Session) error { return showDiff(ctx, s, v, &out) })
		},
	})
}

func showDiff(ctx context.Context, s *admin.Session, ask volumeops.CompareVolume, out *output.Flag) error {
	v, err := volumeops.Volumes(s).Changes(ctx, ask)
	if err != nil {
		return err
	}
	var rows [][]string
	for _, r := range v.Ranges {
		what := "data"
		if r.Zero {
			what = "zeros"
		}
		rows = append(rows, []string{fmt.Sprint(r.Offset), fmt.Sprint(r.Length), what})
	}
	if v.From != "" && v.FromBytes != v.ToBytes {
		command.Say("the size changed from %d to %d bytes", v.FromBytes, v.ToBytes)
	}
	command.Say("%s in %s", ids.FormatSize(v.Changed), units.Count(len(v.Ranges), "range"))
	return out.Show(v, []string{"OFFSET", "LENGTH", "CONTENT"}, rows)
}

func volumeMap(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "map NAME", Short: "Show a volume's allocated chunks and where their replicas are stored", Args: cobra.ExactArgs(1),
		Long: `Show the allocated ranges of a volume, and the stores that hold each chunk. A range that is not
listed has no chunk. It reads as zeros or, in a clone, from the parent snapshot.`,
		Example: "  cairn volume map db\n  cairn volume map db -o json",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			l := out.List("OFFSET", "LENGTH", "CHUNK", "STATE", "REPLICAS")
			return l.End(volumeops.Volumes(s).EachChunk(ctx, args[0], func(w volumeops.Chunk) error {
				l.Add(w, fmt.Sprint(w.Offset), ids.FormatSize(w.Length), fmt.Sprint(w.Chunk), w.State, replicasText(w.Copies))
				return nil
			}))
		}),
	})
}

func replicasText(copies []volumeops.ChunkCopy) string {
	var at []string
	for _, c := range copies {
		text := c.Host + "/" + c.Store
		switch {
		case c.Filling:
			text += " (rebuilding)"
		case !c.InSync:
			text += " (out of sync)"
		}
		at = append(at, text)
	}
	return strings.Join(at, ", ")
}
