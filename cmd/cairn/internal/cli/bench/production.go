// This file implements `cairn bench production` and `cairn bench cases`.

package bench

import (
	"context"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// inCell runs a benchmark in private namespaces, which end with it.
func inCell(ctx context.Context, run func() error) error {
	if os.Geteuid() != 0 {
		return status.Errorf(status.Permission, "this benchmark needs loop devices and private namespaces; run it as root")
	}
	in, code, err := cell.Enter(ctx)
	if err != nil {
		return err
	}
	if !in {
		os.Exit(code) // the child process has printed the result
	}
	return run()
}

func benchProductionCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.ProductionConfig
	cmd := out.On(&cobra.Command{
		Use: "production [PROGRAM...]", Short: "Benchmark volumes on block devices, with network delay and a busy neighbour",
		Long: `Run eight fio workloads and pgbench under the conditions of a production cluster: several block devices
per host, network delay, uncached reads, a ninth of the index in memory, and another volume that commits
all the time. Each PROGRAM is another build of cairn, which is measured in turn with this one. So is
cairn-floor, a minimal server, if it is in this binary's directory.

Requires root, fio, nbdfuse and PostgreSQL. The devices are loop devices on temporary files.`,
		Example: "  cairn bench production\n  cairn bench production ./cairn-before --only read --neighbour 0",
		RunE: runBenchmark(&out, &cfg.Config, func(ctx context.Context, programs []string) error {
			cfg.Programs = programs
			return inCell(ctx, func() error { return bench.RunProduction(ctx, cfg) })
		}),
	})
	sizedLoadFlags(cmd, &cfg.Config, 3, 2*time.Second, "256M")
	cmd.Flags().StringVar(&cfg.Only, "only", "", "substring that selects workloads by name")
	cmd.Flags().IntVar(&cfg.Disks, "disks", 4, "number of block devices per host")
	cmd.Flags().IntVar(&cfg.NeighbourRate, "neighbour", 500, "commits per second that the other volume attempts; 0 for none")
	units.SpanVar(cmd.Flags(), &cfg.Delay, "delay", 200*time.Microsecond, "network delay per round trip")
	return cmd
}

func benchCasesCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.Config
	var only []string
	cmd := out.On(&cobra.Command{
		Use: "cases [PROGRAM...]", Short: "Measure what neighbours, wide volumes, unaligned writes and other conditions cost",
		Long: `Measure a figure with and without a condition that can make it much worse, or beside a reference. Each
PROGRAM is another build of cairn, which is measured in turn with this one. Requires root, fio, qemu-nbd
and qemu-img. The cases are:

  neighbour        a guest's p99 beside a busy database, and alone
  stream           a database's commits beside a stream of writes, and alone
  commit           the latency of a commit and of a write, with 1 ms of network delay
  wide             the commits of a volume on many stores, and on three
  reads            uncached random reads at depth 32, and at depth 1
  scan             a repeated scan after random writes, and before them
  first-scan       the first scan after random writes, and before them
  unaligned        sequential writes from sector 63, and aligned ones
  light            the CPU time of a write at light load, and at depth 32
  light-floor      the CPU time of a write at light load, and on the floor, if that is built
  kill             the longest write after a replica's host is killed, and before
  local-deep       uncached 4k reads at depth 32, and from qemu-nbd
  local-single     the same at depth 1
  local-large      the same for 1M reads
  remote-deep      uncached 4k reads at depth 32 on a host without a replica, and from qemu-nbd
  remote-large     the same for 1M reads
  map              qemu-img map of a volume with many extents, and of qemu-nbd
  export           the export of a sparse volume, and of a full one with as much data
  export-snapshot  the same for its snapshot
  export-clone     the same for its clone
  import-zeros     the import of an image with scattered zero blocks, and without
  import-qcow2     the import of a qcow2 image, and qemu-img convert into a volume
  zero             the latency of a zeroing with FUA and of a write, with 20 ms of network delay
  preallocate      one zeroing that allocates its range, and writes of as much data
  start            cairn version, and qemu-img --version

compressor-writes and compressor-commits measure 4k writes at depth 32 and commits while all hosts
compress, and while none does. With -p99 appended, they give the latency instead of the rate.`,
		Example: "  cairn bench cases\n  cairn bench cases ./cairn-before --only neighbour,kill",
		RunE: runBenchmark(&out, &cfg, func(ctx context.Context, programs []string) error {
			return inCell(ctx, func() error { return bench.RunCases(ctx, cfg, only, programs) })
		}),
	})
	sizedLoadFlags(cmd, &cfg, 3, time.Second, "256M")
	cmd.Flags().StringSliceVar(&only, "only", nil, "cases to measure (default: all)")
	return cmd
}
