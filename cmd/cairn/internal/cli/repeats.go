// This file makes the commands that change something safe to repeat.

package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

var (
	acts    = &command.Repeats{}
	creates = &command.Repeats{Creates: true}
)

func removes(kind string) *command.Repeats { return &command.Repeats{Removes: true, Kind: kind} }

func sets(kind string, unless ...string) *command.Repeats {
	return &command.Repeats{Kind: kind, Unless: unless}
}

// addRepeats applies the declarations to the commands and their aliases.
func addRepeats(c *command.Cluster, root *cobra.Command) {
	command.Walk(root, func(cmd *cobra.Command) {
		if how := commands[repeatName(cmd)].repeats; how != nil && cmd.RunE != nil {
			c.Repeatable(cmd, *how)
		}
	})
}

// repeatName treats a group that takes arguments, as in `volume snapshot NAME`, like its subcommand create.
func repeatName(cmd *cobra.Command) string {
	for _, sub := range cmd.Commands() {
		if sub.Name() == "create" && cmd.Flags().Lookup("output") != nil {
			cmd = sub
		}
	}
	return strings.TrimPrefix(command.Canonical(cmd), "cairn ")
}
