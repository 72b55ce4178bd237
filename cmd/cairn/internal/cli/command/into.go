// This file defines the flag --into of the commands that restore backups.

package command

import (
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// IntoFlag adds --into to a command with the arguments REPO BACKUP NEW, where it replaces NEW. Of the
// flags that cmd has so far, only the listed ones can be combined with it. what is "volume" or "VM".
func IntoFlag(cmd *cobra.Command, into *string, seen *admin.Seen, what string, compatible ...string) {
	var others []*pflag.Flag
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(compatible, f.Name) {
			others = append(others, f)
		}
	})
	cmd.Flags().StringVar(into, "into", "", "existing "+what+" to overwrite, instead of creating NEW")
	Bind(cmd, seen)
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch i := slices.IndexFunc(others, func(f *pflag.Flag) bool { return f.Changed }); {
		case cmd.Flags().Changed("if-match") && (seen.ETag == "" || *into == ""):
			return Usagef("--if-match needs --into, and the etag of that %s", what)
		case !cmd.Flags().Changed("into"):
		case *into == "" || len(args) > 2:
			return Usagef("name either a new %s, or an existing one with --into", what)
		case i >= 0:
			return Usagef("--%s applies only to a new %s: leave it out, or restore without --into", others[i].Name, what)
		}
		return run(cmd, args)
	}
	usual := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("into") && len(args) == 2 {
			return nil
		}
		return usual(cmd, args)
	}
}
