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

// keepIDs lists the volume commands whose arguments are not resolved. They also handle deleted
// volumes, or name a new volume.
var keepIDs = []string{"ls", "show", "undelete", "purge", "create", "import"}

// volumeArgs returns the part of a command's arguments that names existing volumes.
func volumeArgs(cmd *cobra.Command, args []string) []string {
	path := command.Canonical(cmd)
	verb, ofVolume := strings.CutPrefix(path, "cairn volume ")
	switch {
	case len(args) == 0, slices.Contains(keepIDs, verb):
		return nil
	case path == "cairn backup create":
		return args[:len(args)-1]
	case path == "cairn protect show", path == "cairn protect run", path == "cairn protect drill":
		return args[1:]
	case verb == "rm", verb == "trust", verb == "diff", strings.HasPrefix(path, "cairn snapshot "):
		return args
	case ofVolume, path == "cairn why", path == "cairn top":
		return args[:1]
	}
	return nil
}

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
