package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

// Each flag of a command with an HTTP route comes from a request type, and is an option of that route. The
// exceptions say why, with command.Local.
func TestEveryFlagIsAnOptionOfTheAPI(t *testing.T) {
	root, flags := RootCommand(), api.Flags()
	options, routes := map[string][]string{}, map[string][]string{} // by command; routes has the flags that select an operation
	for operation, lines := range api.SampleCommands() {
		for _, line := range lines {
			cmd, _, err := root.Find(strings.Fields(line)[1:])
			if err != nil {
				t.Fatal(err)
			}
			path := command.Canonical(cmd)
			options[path] = append(options[path], flags[operation]...)
			routes[path] = append(routes[path], strings.Fields(lines[0])...)
		}
	}
	command.Walk(root, func(cmd *cobra.Command) {
		path := cmd.CommandPath()
		if routes[path] == nil {
			return
		}
		cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
			offered, local := slices.Contains(options[path], f.Name), f.Annotations[command.LocalKey] != nil
			switch {
			case offered && local:
				t.Errorf("%s --%s is an option of the API: remove command.Local", path, f.Name)
			case offered && f.Annotations[command.FieldKey] == nil:
				t.Errorf("%s --%s is defined twice: use command.Bind", path, f.Name)
			case !offered && !local && f.Name != "output" && !slices.Contains(routes[path], "--"+f.Name):
				t.Errorf("%s --%s is no option of the API: add a field to the request, or give a reason with command.Local", path, f.Name)
			}
		})
	})
}
