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
		Long: `Put many attached volumes under one policy, and measure the CPU use with and between runs, and a
guest's latency. Periods with the policy alternate with periods in which it is paused.

The benchmark observes a few minutes of the policy's interval, and checks that every run that was
scheduled in them has made its recovery point. With --watch 1h it observes a whole hour.`,
		Example: "  cairn bench policy\n  cairn bench policy --watch 1h --backups",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.RunPolicy(ctx, cfg) }),
	})
	f := cmd.Flags()
	f.IntVar(&cfg.Volumes, "volumes", 1000, "number of volumes")
	units.SpanVar(f, &cfg.Every, "every", time.Hour, "the policy's interval")
	f.IntVar(&cfg.Rounds, "rounds", 3, "number of latency measurements with the policy, and without it")
	units.SpanVar(f, &cfg.Watch, "watch", 33*time.Second, "how long the policy runs without a pause and without the guest")
	units.SpanVar(f, &cfg.Each, "each", 22*time.Second, "duration of one measurement of CPU use or latency")
	units.SizeVar(f, &cfg.SizeBytes, "size", "256M", "size of the guest's volume")
	f.BoolVar(&cfg.Backups, "backups", false, "also back up every snapshot to a directory")
	return cmd
}
