// This file implements `cairn bench database`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func benchDatabaseCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "database", Short: "Measure commits during housekeeping and beside a streaming neighbour", Args: cobra.NoArgs,
		Long: `Measure commits, each a 4 KiB write and a flush. A light database commits 100 times a second: at rest,
while the stores defragment and compact after random writes to another volume, while they scrub, and
while they merge a deleted snapshot. A busy database commits as fast as it can: alone, and beside 1 MiB
writes to the other volume.`,
		Example: "  cairn bench database\n  cairn bench database --each 10s -o json",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunDatabase(ctx, cfg) }),
	})
	loadFlags(cmd, &cfg, 3, 3*time.Second)
	return cmd
}
