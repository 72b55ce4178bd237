// This file tests the conventions that hold for every command: aliases, help and JSON output.

package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

// withoutJSON lists the commands that have no -o json, by reason. A name covers its aliases.
var withoutJSON = map[string][]string{
	"they prepare or disturb a test, and print no result": {
		"chaos allow", "net lab cut", "net lab drop-data", "net lab heal", "net lab narrow", "net lab silence",
	},
	"they run until they are stopped, and log to standard error": {
		"device keep", "device serve", "guard run", "host run", "libvirt watch", "meta run", "net lab up", "net run", "up", "vm display",
	},
	"they pass on the output of a guest or another program":      {"net lab exec", "vm console", "vm exec", "vm logs"},
	"they print a document whose format another program defines": {"csi pv", "csi undelete", "libvirt hook", "vm xml", "volume xml"},
	"it is a narrated tour for people":                           {"demo"},
}

func TestEveryCommandHasJSONOutput(t *testing.T) {
	exempt := map[string]bool{}
	for _, names := range withoutJSON {
		for _, name := range names {
			exempt["cairn "+name] = false
		}
	}
	command.Walk(RootCommand(), func(c *cobra.Command) {
		if c.Hidden || c.HasSubCommands() {
			return
		}
		_, listed := exempt[command.Canonical(c)]
		switch has := c.Flags().ShorthandLookup("o") != nil; {
		case has && listed:
			t.Errorf("`%s` has -o json: remove it from withoutJSON", c.CommandPath())
		case !has && !listed:
			t.Errorf("`%s` has no -o json: add the flag, or list the command in withoutJSON with a reason", c.CommandPath())
		}
		if listed {
			exempt[command.Canonical(c)] = true
		}
	})
	for path, exists := range exempt {
		if !exists {
			t.Errorf("there is no command `%s`", path)
		}
	}
}

// An alias stands for a command that exists, is not an alias itself, and has the same flags.
func TestAliasesMatchTheirTargets(t *testing.T) {
	root := RootCommand()
	command.Walk(root, func(c *cobra.Command) {
		path := aliasOf(c)
		if path == "" {
			return
		}
		target, rest, err := root.Find(strings.Fields(path)[1:])
		if err != nil || len(rest) > 0 || aliasOf(target) != "" {
			t.Errorf("`%s` is an alias of `%s`, which is not a primary command", c.CommandPath(), path)
			return
		}
		target.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if c.Flag(f.Name) == nil {
				t.Errorf("`%s` lacks --%s of `%s`", c.CommandPath(), f.Name, path)
			}
		})
	})
}

func TestHelpConventions(t *testing.T) {
	root := RootCommand()
	for _, c := range root.Commands() {
		if c.GroupID == "" {
			t.Errorf("`%s` is in no group of --help", c.CommandPath())
		}
	}
	command.Walk(root, func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if strings.Contains(f.Usage, "`") {
				t.Errorf("%s --%s: pflag takes text in backticks for the flag's type", c.CommandPath(), f.Name)
			}
		})
	})
	t.Setenv("COLUMNS", "60")
	var help strings.Builder
	root.SetOut(&help)
	root.SetArgs([]string{"api", "token", "--help"})
	if err := root.Execute(); err != nil || !strings.Contains(strings.Join(strings.Fields(help.String()), " "), "(default 90d)") {
		t.Errorf("%v: %s", err, help.String())
	}
	for line := range strings.Lines(help.String()) {
		if len(line) > 61 && !strings.HasPrefix(line, "  cairn ") && strings.Contains(strings.TrimSpace(line), " ") {
			t.Errorf("wider than the terminal: %q", line)
		}
	}
}
