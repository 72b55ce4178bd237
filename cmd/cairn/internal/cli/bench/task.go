// This file implements `cairn bench task`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func benchTaskCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "task", Short: "Measure how soon a task resumes after its host is lost", Args: cobra.NoArgs,
		Long: `Measure how soon a task resumes after its host is lost, and how much work it repeats. The benchmark
flattens and rekeys a volume, each slowed down to last --each, and kills their host halfway.`,
		Example: "  cairn bench task\n  cairn bench task --size 128M --rounds 1",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunTask(ctx, cfg) }),
	})
	loadFlags(cmd, &cfg, 3, time.Minute)
	return cmd
}
