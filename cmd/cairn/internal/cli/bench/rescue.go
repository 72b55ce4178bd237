// This file implements `cairn bench rescue`.

package bench

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func benchRescueCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "rescue", Short: "Compare a rescue from stopped stores with the speed of the disk", Args: cobra.NoArgs,
		Long: `Fill a volume with writes of 1 MiB, stop its cluster, and time "cairn store rescue" on its three stores.
The baseline is a sequential read of a file of the same size. Both read their data with direct I/O.`,
		Example: "  cairn bench rescue\n  cairn bench rescue --size 10G --dir /mnt -o json",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunRescue(ctx, cfg) }),
	})
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "directory for the stores (default: TMPDIR)")
	units.SizeVar(cmd.Flags(), &cfg.SizeBytes, "size", "2G", "size of the volume")
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 3, "number of rounds")
	return cmd
}
