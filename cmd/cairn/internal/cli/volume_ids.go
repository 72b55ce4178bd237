// This file lets commands accept id:N in place of a volume's name.

package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

// volumeArgs returns the part of a command's arguments that names existing volumes.
func volumeArgs(cmd *cobra.Command, args []string) []string {
	switch path, selected := command.Canonical(cmd), propertiesOf(cmd).volumes; {
	case len(args) == 0:
	case selected != nil:
		return selected(args)
	case strings.HasPrefix(path, "cairn snapshot "):
		return args
	case strings.HasPrefix(path, "cairn volume "):
		return args[:1]
	}
	return nil
}

func noArgs([]string) []string           { return nil } // for a command that also finds deleted volumes, or names a new one
func allArgs(args []string) []string     { return args }
func firstArg(args []string) []string    { return args[:1] }
func allButFirst(args []string) []string { return args[1:] }
func allButLast(args []string) []string  { return args[:len(args)-1] }

// resolveIDs makes cmd and the commands below it accept id:N in place of a volume's name.
func resolveIDs(c *command.Cluster, cmd *cobra.Command) {
	if run := cmd.RunE; run != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			names := volumeArgs(cmd, args)
			if !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, "id:") }) {
				return run(cmd, args)
			}
			err := c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) (err error) {
				for i := 0; i < len(names) && err == nil; i++ {
					names[i], err = s.Meta.ResolveVolume(ctx, names[i]) // names shares its array with args
				}
				return err
			})
			if err != nil {
				return err
			}
			return run(cmd, args)
		}
	}
	for _, sub := range cmd.Commands() {
		resolveIDs(c, sub)
	}
}
