// This file implements `cairn bench task`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func benchTaskCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "task", Short: "Measure how soon a task resumes after its host is lost", Args: cobra.NoArgs,
		Long: `Measure how soon a task resumes after its host is lost, and how much work it repeats. The benchmark
runs a backup, a restore, an import of a raw image and a flatten on one host, each slowed down to last
--each, and kills that host halfway. Then it does the same with a rekey.`,
		Example: "  cairn bench task\n  cairn bench task --size 1G --each 1m --rounds 3",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunTask(ctx, cfg) }),
	})
	f := cmd.Flags()
	f.StringVar(&cfg.Dir, "dir", "", "directory for the stores (default: TMPDIR)")
	f.IntVar(&cfg.Rounds, "rounds", 1, "how often each kind of task is interrupted")
	units.SpanVar(f, &cfg.Each, "each", 30*time.Second, "duration of each task, without the interruption")
	units.SizeVar(f, &cfg.SizeBytes, "size", "128M", "size of the volumes")
	return cmd
}
