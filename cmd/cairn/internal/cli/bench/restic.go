// This file implements `cairn bench restic`.

package bench

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func benchResticCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.ResticConfig
	cmd := out.On(&cobra.Command{
		Use: "restic", Short: "Compare a full backup and its restore with restic", Args: cobra.NoArgs,
		Long: `Measure the speed and CPU time of a full backup and of its restore, and the size of the repository, for
cairn and for restic with its default settings. Both encrypt and compress the same data into the same
target.

By default they read and write a file. With --volumes they read and write volumes of a local cluster,
restic through pipes from and to cairn.

With --round-trip, the command starts the program minio behind a proxy that delays and counts the
requests. The CPU time of both tools then includes the proxy's, but not the server's.`,
		Example: "  cairn bench restic\n  cairn bench restic --image debian.raw --volumes\n  cairn bench restic --s3 s3://scratch\n  cairn bench restic --round-trip 50ms",
		RunE:    runBenchmark(&out, &cfg.Config, func(ctx context.Context, _ []string) error { return bench.RunRestic(ctx, cfg) }),
	})
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "directory for the data and the repositories (default: TMPDIR)")
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 3, "number of rounds; medians are shown")
	units.SizeVar(cmd.Flags(), &cfg.SizeBytes, "size", "2G", "size of the generated data")
	cmd.Flags().StringVar(&cfg.Image, "image", "", "raw disk image to use instead of generated data")
	cmd.Flags().StringVar(&cfg.S3, "s3", "", "s3://BUCKET[/PREFIX] for the repositories, instead of a directory")
	cmd.Flags().BoolVar(&cfg.Volumes, "volumes", false, "back up and restore volumes instead of files")
	units.SpanVar(cmd.Flags(), &cfg.RoundTrip, "round-trip", 0, "delay of each request to a local S3 server, which replaces the directory")
	return cmd
}
