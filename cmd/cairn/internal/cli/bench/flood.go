// This file implements `cairn bench flood`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func benchFloodCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "flood", Short: "Measure an administrator's latency while one tenant floods the cluster", Args: cobra.NoArgs,
		Long: `Start a cluster, and time an administrator's commands and console requests. Idle phases alternate
with phases in which one tenant calls every HTTP operation on every metadata node, calls the
metadata service and the hosts directly, and opens more streams and connections than it may.
At the end, check that the audit log and the event log still have the administrator's changes.`,
		Example: "  cairn bench flood\n  cairn bench flood --rounds 1 --each 5s -o json",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunFlood(ctx, cfg) }),
	})
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 3, "number of idle phases, and of flooded ones")
	units.SpanVar(cmd.Flags(), &cfg.Each, "each", 20*time.Second, "duration of one phase")
	return cmd
}
