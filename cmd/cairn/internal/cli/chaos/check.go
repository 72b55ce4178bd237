// This file implements `cairn chaos check`, which tests any NBD server.

package chaos

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/storm/trial"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

func chaosCheckCommand() *cobra.Command {
	var cfg trial.Config
	var name string
	var out output.Flag
	cmd := &cobra.Command{
		Use: "check --uri URI", Short: "Test any NBD server for consistency and durability",
		Long: `Read and write self-describing data on an export of any NBD server, and check that a single correct
disk could have returned the results. The test uses the first 8 MiB of the export and zeroes them
afterwards. If they contain data, the test refuses to run without --overwrite.

--kill gives a command that kills the server and makes sure that it restarts. The test runs it
under load, at intervals of --gap. With --power, a kill counts as a power failure, so unflushed
writes may be lost. The report has the same format as that of "cairn chaos run".`,
		Example: `  cairn chaos check --uri nbd://storage:10809/test --for 10m
  cairn chaos check --uri 'nbd+unix:///?socket=/run/disk.sock' --kill 'systemctl kill -s KILL my-nbd'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.URI == "" {
				return status.Errorf(status.Invalid, "--uri is required, for example --uri nbd://storage:10809/test")
			}
			if err := checkOutputs(cfg.History, name); err != nil {
				return err
			}
			cfg.Log = out.Progress()
			cfg.Replay = fmt.Sprintf("cairn chaos check --uri %s --seed %d --for %v --rate %d", ids.ShellWord(cfg.URI), cfg.Seed, cfg.For, cfg.Rate)
			if cfg.Kill != "" {
				cfg.Replay += fmt.Sprintf(" --gap %v --kill %s", cfg.Gap, ids.ShellWord(cfg.Kill))
			}
			if cfg.Power {
				cfg.Replay += " --power"
			}
			r, err := trial.Run(cmd.Context(), cfg)
			if err != nil {
				return err
			}
			return showReport(r, name, &out)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.URI, "uri", "", "URI of the export: nbd://HOST:PORT/NAME or nbd+unix:///NAME?socket=PATH")
	f.StringVar(&cfg.Kill, "kill", "", "command that kills the server; the server must restart afterwards")
	units.SpanVar(f, &cfg.Gap, "gap", 10*time.Second, "interval between kills")
	f.BoolVar(&cfg.Power, "power", false, "treat a kill as a power failure, which may lose unflushed writes")
	f.BoolVar(&cfg.Overwrite, "overwrite", false, "run even if the export contains data, and destroy that data")
	units.SpanVar(f, &cfg.For, "for", time.Minute, "duration of the test")
	f.Uint64Var(&cfg.Seed, "seed", 1, "random seed of the workload")
	f.IntVar(&cfg.Rate, "rate", 1000, "operations per second")
	f.StringVar(&cfg.History, "out", "cairn-chaos.json", "file to which the I/O history is saved if it is inconsistent")
	f.StringVar(&name, "report", "cairn-chaos-report", "base name of the .html, .json and .xml reports; empty for no report")
	return out.On(cmd)
}
