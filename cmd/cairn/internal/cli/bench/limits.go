// This file implements `cairn bench limits`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func benchLimitsCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.LimitsConfig
	cmd := out.On(&cobra.Command{
		Use: "limits", Short: "Measure reads through 512 snapshots, and the export of a sparse 1 TiB volume", Args: cobra.NoArgs,
		Long: `Compare random reads of a volume that has many snapshots with those of a volume that has none, in
alternating rounds: first on the host that stores them, then on another. Both volumes get the same
scattered writes. The first read of each block, which may fetch an index page, is measured separately
before the rounds. Also measure the export of a 1 TiB volume that holds 1 MiB.`,
		Example: "  cairn bench limits\n  cairn bench limits --size 256M --snapshots 100 -o json",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.RunLimits(ctx, cfg) }),
	})
	loadFlags(cmd, &cfg.Config, 5, 2*time.Second)
	cmd.Flags().IntVar(&cfg.Snapshots, "snapshots", 512, "number of snapshots")
	return cmd
}
