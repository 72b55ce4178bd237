// This file implements `cairn bench span`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func benchSpanCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.SpanConfig
	cmd := out.On(&cobra.Command{
		Use: "span", Short: "Compare random I/O over a large volume with that over a small one", Args: cobra.NoArgs,
		Long: `Compare random I/O over a large volume with that over a full volume of --size, and measure the time
until the first read after their hosts are killed. The large volume has one block in each 512 KiB. That
gives it as many chunks and index pages as a full volume, with 1/128 of the data. So few entries fit in
memory; "cairn bench index" measures an index that does not.`,
		Example: "  cairn bench span\n  cairn bench span --span 256G -o json",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.RunSpan(ctx, cfg) }),
	})
	loadFlags(cmd, &cfg.Config, 3, 2*time.Second)
	units.SizeVar(cmd.Flags(), &cfg.SpanBytes, "span", "96G", "size of the large volume")
	return cmd
}
