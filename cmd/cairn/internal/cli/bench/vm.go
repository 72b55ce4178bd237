// This file implements `cairn bench vm`.

package bench

import (
	"context"
	"os"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/bench"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func benchVMCommand() *cobra.Command {
	var out output.Flag
	var cfg bench.VMConfig
	run := runBenchmark(&out, &cfg.Config, func(ctx context.Context, args []string) error {
		cfg.Only = args
		return bench.RunVM(ctx, cfg)
	})
	cmd := out.On(&cobra.Command{
		Use:   "vm [FIGURE...]",
		Short: "Measure VM recovery from QEMU crashes and host failures, and live migration",
		Long: "Measure how quickly VMs recover and how their network traffic is affected, with real guests on a\n" +
			"cluster of real processes. Running all measurements takes hours.\n" +
			"\nRequires QEMU, and root because it runs in its own network namespace. The first run downloads " +
			"the\nguest kernel from Debian's package archive.\n\n" +
			bench.VMFigures(),
		Example: "  cairn bench vm migration pause\n  cairn bench vm lost --rounds 5 -o json",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cfg.Image, err = guest.Ensure(cmd.Context(), guest.Config{Storage: true}); err != nil { // may need the network
				return err
			}
			done, code, err := cell.Isolate()
			if err != nil {
				return err
			}
			if done {
				os.Exit(code)
			}
			return run(cmd, args)
		},
	})
	cmd.Flags().IntVar(&cfg.Rounds, "rounds", 0, "number of rounds per measurement (default: depends on the measurement)")
	return cmd
}
