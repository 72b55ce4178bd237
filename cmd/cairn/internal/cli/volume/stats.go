// This file implements `cairn volume stats`.

package volume

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

func volumeStats(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use:     "stats NAME",
		Short:   "Show a volume's I/O statistics: requests, errors, bytes and latency",
		Example: "  cairn volume stats db\n  cairn volume stats db -o json | jq '.ops[] | select(.op==\"write\").p99Us'",
		Args:    cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			w, err := volumeops.Volumes(s).Stats(ctx, args[0])
			if err != nil {
				return err
			}
			return showStats(&out, w)
		}),
	})
}

func showStats(out *output.Flag, w *volumeops.VolumeStats) error {
	var rows [][]string
	for _, v := range w.Ops {
		rows = append(rows, []string{v.Op, fmt.Sprint(v.Done), fmt.Sprint(v.Failed), ids.FormatSize(v.Bytes), command.FormatMicroseconds(v.MeanUs), command.FormatMicroseconds(v.P50Us), command.FormatMicroseconds(v.P99Us), command.FormatMicroseconds(v.P999Us), command.FormatMicroseconds(v.MaxUs)})
	}
	if err := out.Show(w, []string{"OP", "DONE", "FAILED", "DATA", "MEAN", "P50", "P99", "P99.9", "MAX"}, rows); err != nil {
		return err
	}
	if !out.JSON() {
		command.Say("%s, %s of %s in flight", units.Count(w.Connections, "connection"), units.Count(w.InFlight, "request"), ids.FormatSize(w.FlightBytes))
	}
	return nil
}
