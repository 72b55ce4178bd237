// This file implements `cairn bench index`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func benchIndexCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "index", Short: "Compare a store that caches a ninth of its index with one that caches all of it", Args: cobra.NoArgs,
		Long: `Compare a store that has memory for a ninth of its index, as on a full server, with one that has
memory for all of it. Measure random writes, uncached reads, overwrites at 70 % of the capacity, write
amplification, the index's memory, and the time until the first read after the host is killed.

Both are measured with full volumes of --size and of a tenth of that. A store with under 256 MiB of
data caches more than a ninth. Requires root, fio, and disk space of about five times --size.`,
		Example: "  cairn bench index\n  cairn bench index --size 20G -o json",
		RunE: runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error {
			return inCell(ctx, func() error { return bench.RunIndex(ctx, cfg) })
		}),
	})
	sizedLoadFlags(cmd, &cfg, 3, 2*time.Second, "4G")
	return cmd
}
