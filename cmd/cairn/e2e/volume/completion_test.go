package volume_test

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Every leaf command has an example, and shell completion offers the names of existing objects.
func TestCommandsHaveExamplesAndCompletion(t *testing.T) {
	t.Parallel()
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if !c.HasSubCommands() && !c.Hidden && c.Name() != "help" && c.Example == "" {
			t.Errorf("`%s --help` has no example", c.CommandPath())
		}
		for _, s := range c.Commands() {
			walk(s)
		}
	}
	walk(cli.RootCommand())
	n := testkit.Shared(t)
	n.OK("volume", "create", "data", "--size", "64M")
	n.OK("volume", "snapshot", "data", "--name", "monday")
	for _, c := range []struct{ typed, offers string }{
		{"volume show", "data"}, {"volume attach", "data@monday"}, {"volume snapshot rm", "data@monday"}, {"volume attach data --host", "host-2"},
		{"host drain", "host-3"}, {"meta remove", "meta-1"}, {"store show", "on host-1"}, {"volume ls -o", "json"}, {"volume clone", "data@monday"}, {"volume backup", "data"}, {"why --volume", "data"},
	} {
		if r := testkit.Run(t, testkit.Binary(t), append(append([]string{"__complete", "--dir", n.Dir}, strings.Fields(c.typed)...), "")...); !strings.Contains(r.Out, c.offers) {
			t.Errorf("`cairn %s` and Tab: %q, want %q", c.typed, r.Out, c.offers)
		}
	}
	if r := testkit.Run(t, testkit.Binary(t), "__complete", "--dir", n.Dir, "volume", "create", ""); strings.Contains(r.Out, "data") {
		t.Errorf("a new name is completed: %q", r.Out)
	}
}
