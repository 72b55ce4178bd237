// This file implements `cairn bench standby`.

package bench

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func benchStandbyCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "standby", Short: "Measure a standby's age, and a forced failover", Args: cobra.NoArgs,
		Long: `Start two clusters of one host each, and the program minio behind a proxy that delays each request by
50 ms and does not limit the bandwidth. One VM's disk in the first cluster gets 20 MB/s of scattered,
incompressible 64 KiB writes. Every minute that cluster backs it up, and the second one updates its standby.

The standby's age is taken just before each update takes effect. It varies with the offset between the
two schedules. At the end, the standby is promoted by force during an update, and started.

The command needs root and about 25 GiB. It takes a minute for each round, and about three more.`,
		Example: "  cairn bench standby\n  cairn bench standby --rounds 10",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunStandby(ctx, cfg) }),
	})
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "directory for the clusters and the repository (default: TMPDIR)")
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 3, "number of updates to measure")
	return cmd
}
