// Package chaos implements `cairn chaos`, `cairn demo` and `cairn net lab`. It translates flags and
// prints results; the tests themselves are in the packages below the top-level chaos directory.
package chaos

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/demo"
)

// Demo returns `cairn demo`.
func Demo() *cobra.Command {
	return &cobra.Command{
		Example: "  cairn demo",
		Use:     "demo",
		Short:   "Run a demo: boot a VM on a replicated volume and kill processes under it",
		Long: `Run a demo on this machine: start a cluster of real processes, boot a VM on a replicated volume,
and kill processes while the VM runs. The demo leaves nothing running.

Requires root, QEMU and e2fsprogs. The first run downloads the guest kernel from Debian's package
archive.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			exe, err := os.Executable()
			if err != nil {
				return err
			}
			return demo.Run(cmd.Context(), demo.Config{Bin: exe, Out: os.Stdout})
		},
	}
}

// Command returns `cairn chaos`.
func Command() *cobra.Command {
	cmd := &cobra.Command{Use: "chaos", Short: "Inject faults and verify cairn's guarantees"}
	cmd.AddCommand(chaosRunCommand(), chaosListCommand(), chaosShowCommand(), chaosValidateCommand(), chaosCheckCommand(), chaosRecheckCommand(),
		chaosAllowCommand(), chaosAgentCommand(), chaosHookCommand(), chaosSimCommand(), chaosReplayCommand())
	return cmd
}
