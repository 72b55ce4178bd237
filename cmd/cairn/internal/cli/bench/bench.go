// Package bench implements `cairn bench` and `cairn place simulate`. It translates flags and prints
// results; the benchmarks themselves are in the packages below chaos, except for
// `cairn bench cluster`, which is an operation of package clusterops.
package bench

import (
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/chaos/bench/outage"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/host"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// runBenchmark returns the RunE of a benchmark. It sets the output streams and the path of this
// binary in cfg, and then calls run.
func runBenchmark(o *output.Flag, cfg *bench.Config, run func(ctx context.Context, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) (err error) {
		cfg.Out, cfg.Talk, cfg.JSON = os.Stdout, os.Stderr, o.JSON()
		if cfg.Bin, err = os.Executable(); err != nil {
			return err
		}
		return run(cmd.Context(), args)
	}
}

// Command returns `cairn bench`.
func Command(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var cfg bench.VolumesConfig
	cmd := out.On(&cobra.Command{
		Use: "bench", Short: "Benchmark cairn on this machine and compare it with qemu-nbd", Args: cobra.NoArgs,
		Example: "  cairn bench\n  cairn bench --beside nbdkit,ceph --only \"depth 1\"",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.Run(ctx, cfg) }),
	})
	loadFlags(cmd, &cfg.Config, 3, 2*time.Second)
	cmd.Flags().StringSliceVar(&cfg.Beside, "beside", nil, "other systems to compare with: "+strings.Join(bench.Others, ", "))
	cmd.Flags().StringVar(&cfg.Only, "only", "", "substring that selects workloads by name")
	cmd.AddCommand(benchClusterCommand(c), benchProductionCommand(), benchCasesCommand(), benchIndexCommand(), benchIdleCommand(), benchRestartCommand(), benchVhostCommand(),
		benchOutageCommand(), netBenchCommand(), benchStoreCommand(), benchResticCommand(), benchSecureCommand(), benchReleaseCommand(), benchVMCommand(),
		benchVictimCommand())
	return cmd
}

func benchIdleCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.IdleConfig
	cmd := out.On(&cobra.Command{
		Use: "idle", Short: "Measure a host's resource use with idle volumes", Args: cobra.NoArgs,
		Example: "  cairn bench idle\n  cairn bench idle --volumes 1000 -o json",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.RunIdle(ctx, cfg) }),
	})
	cmd.Flags().IntVar(&cfg.Volumes, "volumes", 300, "number of attached volumes")
	units.SpanVar(cmd.Flags(), &cfg.Each, "each", 20*time.Second, "measurement time")
	return cmd
}

func benchRestartCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "restart [PROGRAM...]", Short: "Measure the stages of a host restart, optionally comparing other cairn builds",
		Example: "  cairn bench restart\n  cairn bench restart ./cairn-before --rounds 21",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, args []string) error { return bench.RunRestart(ctx, cfg, args) }),
	})
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 11, "number of kills and restarts per build; medians are shown")
	return cmd
}

func benchVhostCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use:   "vhost [PROGRAM]",
		Short: "Compare a VM's disk over vhost-user-blk with one through QEMU and NBD",
		Long: `Compare the two transports of a VM's disk on one volume with three replicas. A virtio driver in this
process stands in for the guest, and qemu-storage-daemon for QEMU's block layer, so KVM is not needed.
A real guest adds the cost of its interrupts to both sides. With PROGRAM, another build of cairn serves
the NBD side.`,
		Example: "  cairn bench vhost\n  cairn bench vhost --rounds 5 --each 3s -o json",
		Args:    cobra.MaximumNArgs(1),
		RunE: runBenchmark(&out, &cfg, func(ctx context.Context, args []string) error {
			return bench.RunVhost(ctx, cfg, strings.Join(args, ""))
		}),
	})
	loadFlags(cmd, &cfg, 3, 2*time.Second)
	return cmd
}

func benchOutageCommand() *cobra.Command {
	var out output.Flag
	var cfg outage.Config
	cmd := out.On(&cobra.Command{
		Use:   "outage [NAME...]",
		Short: "Measure the effect of failing processes and disks",
		Long: "Measure how long I/O stalls when processes crash, hang or become unreachable, and what sick disks\n" +
			"cost, on a cluster of real processes under a verified workload. Requires root, because it runs in its\n" +
			"own network namespace.\n\n  " +
			strings.Join(outage.Names(), "\n  "),
		Example: "  cairn bench outage\n  cairn bench outage kill stop --rounds 10 -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			done, code, err := cell.Isolate()
			if err != nil {
				return err
			}
			if done {
				os.Exit(code)
			}
			if cfg.Bin, err = os.Executable(); err != nil {
				return err
			}
			cfg.Out, cfg.Talk, cfg.JSON, cfg.Only = os.Stdout, os.Stderr, out.JSON(), args
			return outage.Run(cmd.Context(), cfg)
		},
	})
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 0, "number of rounds per outage (default: depends on the outage)")
	cmd.Flags().Uint64Var(&cfg.Seed, "seed", 1, "random seed of the workload")
	return cmd
}

func benchSecureCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "secure", Short: "Measure the overhead of authentication and volume encryption", Args: cobra.NoArgs,
		Example: "  cairn bench secure\n  cairn bench secure --rounds 9 -o json",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, _ []string) error { return bench.RunSecure(ctx, cfg) }),
	})
	loadFlags(cmd, &cfg, 5, 5*time.Second)
	return cmd
}

func benchReleaseCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	cmd := out.On(&cobra.Command{
		Use: "release PROGRAM", Short: "Compare the performance of this build with another cairn binary", Args: cobra.ExactArgs(1),
		Example: "  cairn bench release ./cairn-before\n  cairn bench release ./cairn-before --rounds 11 -o json",
		RunE:    runBenchmark(&out, &cfg, func(ctx context.Context, args []string) error { return bench.RunRelease(ctx, cfg, args[0]) }),
	})
	loadFlags(cmd, &cfg, 5, 5*time.Second)
	return cmd
}

func loadFlags(cmd *cobra.Command, cfg *bench.Config, rounds int, each time.Duration) {
	sizedLoadFlags(cmd, cfg, rounds, each, "1G")
}

func sizedLoadFlags(cmd *cobra.Command, cfg *bench.Config, rounds int, each time.Duration, size string) {
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "directory for the stores (default: TMPDIR)")
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", rounds, "number of rounds per workload; medians are shown")
	units.SpanVar(cmd.Flags(), &cfg.Each, "each", each, "duration of each run")
	units.SizeVar(cmd.Flags(), &cfg.SizeBytes, "size", size, "size of the volumes")
}

func benchStoreCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.StoreConfig
	var size uint64
	cmd := out.On(&cobra.Command{
		Use:   "store [writes|flushes|reads|misses|sequential|sustained|recovery|fill|memory|compression …]",
		Short: "Benchmark one store and compare it with the raw disk",
		Example: "  cairn bench store\n  cairn bench store recovery sustained --overwrites 2\n  cairn bench store flushes --dir /mnt/fast -o json\n" +
			"  cairn bench store compression --sample disk.raw",
		RunE: runBenchmark(&out, &cfg.Config, func(ctx context.Context, args []string) error {
			debug.SetGCPercent(host.GCPercent) // the same setting as in a host
			cfg.Only, cfg.StoreBytes = args, int64(size)
			return bench.RunStore(ctx, cfg)
		}),
	})
	units.SpanVar(cmd.Flags(), &cfg.Each, "each", 3*time.Second, "duration of each run of a workload")
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 3, "number of rounds per workload; medians are shown")
	units.SizeVar(cmd.Flags(), &size, "size", "4G", "size of the store")
	cmd.Flags().IntVar(&cfg.Overwrites, "overwrites", 10, "number of times that the sustained and fill workloads overwrite the store")
	cmd.Flags().StringVar(&cfg.Sample, "sample", bench.DefaultSample, "raw disk image or directory whose data the compression workload stores")
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "directory on the disk to measure (default: a new directory in TMPDIR)")
	return cmd
}

// benchVictimCommand is the process that `cairn bench store` kills.
func benchVictimCommand() *cobra.Command {
	return &cobra.Command{
		Use: "store-victim PATH BYTES", Hidden: true, Args: cobra.ExactArgs(2),
		Short: "Fill a store until killed", Example: "  cairn bench store-victim /tmp/store 1073741824",
		RunE: func(cmd *cobra.Command, args []string) error {
			size, err := strconv.ParseInt(args[1], 10, 64)
			if err != nil {
				return fmt.Errorf("size %q is not a valid number of bytes: %w", args[1], err)
			}
			return bench.RunStoreVictim(cmd.Context(), args[0], size)
		},
	}
}
