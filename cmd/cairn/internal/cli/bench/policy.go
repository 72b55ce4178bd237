// This file implements `cairn bench policy`.

package bench

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func benchPolicyCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.PolicyConfig
	cmd := out.On(&cobra.Command{
		Use: "policy", Short: "Measure what a protection policy for 1,000 volumes costs", Args: cobra.NoArgs,
		Long: `Put many attached volumes under one policy, and measure missed runs, the CPU use between runs, and a
guest's latency during them. The default interval of 5 minutes causes 12 times the load of an hourly
policy, so that the benchmark ends within half an hour.`,
		Example: "  cairn bench policy\n  cairn bench policy --every 1h --rounds 1 --backups",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.RunPolicy(ctx, cfg) }),
	})
	f := cmd.Flags()
	f.IntVar(&cfg.Volumes, "volumes", 1000, "number of volumes")
	units.SpanVar(f, &cfg.Every, "every", 5*time.Minute, "the policy's interval")
	f.IntVar(&cfg.Rounds, "rounds", 2, "number of intervals to measure")
	units.SpanVar(f, &cfg.Each, "each", 30*time.Second, "duration of one measurement of CPU use or latency")
	units.SizeVar(f, &cfg.SizeBytes, "size", "256M", "size of the guest's volume")
	f.BoolVar(&cfg.Backups, "backups", false, "also back up every snapshot to a directory")
	return cmd
}
