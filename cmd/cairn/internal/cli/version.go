// This file implements `cairn version` and `cairn manual`.

package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/manual"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/meta/state"
)

func versionCommand() *cobra.Command {
	var out output.Flag
	cmd := &cobra.Command{
		Use: "version", Short: "Print the release and commit of this binary", Args: cobra.NoArgs,
		Example: "  cairn version",
		RunE: func(*cobra.Command, []string) error {
			v := map[string]any{"release": build.Release, "commit": build.Program(), "stateVersion": state.Format}
			return out.Result(v, "cairn version "+build.Version())
		},
	}
	return out.On(cmd)
}

// manualName is the command that describes all others.
const manualName = "manual"

func manualCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: manualName + " DIRECTORY", Short: "Generate man pages for all commands", Args: cobra.ExactArgs(1),
		Long: "Generate man pages for all commands in a directory, for example for \"man cairn-volume-create\". The\n" +
			"packages already include them.",
		Example: "  cairn manual ~/.local/share/man/man1",
		RunE:    func(cmd *cobra.Command, args []string) error { return manual.Write(cmd.Root(), args[0], build.Release) },
	}
	return command.WithResult(cmd, func(_ context.Context, args []string) (any, error) {
		return map[string]string{"directory": args[0]}, nil
	})
}
