package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// withoutRoute lists, by reason, the commands that no HTTP operation names as its equivalent.
// An entry also covers its subcommands.
var withoutRoute = map[string][]string{
	"runs a process, or acts on files or devices, on the local machine": {
		"bench", "chaos", "config", "csi", "demo", "device", "down", "guard", "host here", "host join", "host run", "host set-address", "meta join",
		"libvirt", "login", "logout", "manual", "meta audit", "meta backup", "meta restore", "meta run", "net lab",
		"net run", "place simulate", "repo encrypt", "repo passphrase", "repo recovery", "repo upgrade",
		"store dump", "store rescue", "support", "up", "upgrade rollback", "version",
		"backup attach", "volume backup export", "volume export", "volume import",
	},
	"an acceptance test that an administrator runs by hand": {"bench cluster"},
	"a client polls GET /tasks/{id}":                        {"task wait"},
	"served by a streaming endpoint":                        {"vm console", "vm display"},
}

// TestEveryCommandHasHTTPRouteOrReason keeps the HTTP API from silently falling behind the
// command line.
func TestEveryCommandHasHTTPRouteOrReason(t *testing.T) {
	root := RootCommand()
	routed := map[string]bool{}
	for _, methods := range api.Document()["paths"].(map[string]any) {
		for _, operation := range methods.(map[string]any) {
			if line, _ := operation.(map[string]any)["x-command"].(string); line != "" {
				if cmd, _, err := root.Find(strings.Fields(line)[1:]); err == nil {
					routed[testkit.PrimaryName(cmd)] = true
				}
			}
		}
	}
	listed := map[string]bool{}
	for _, paths := range withoutRoute {
		for _, path := range testkit.PrimaryNames(RootCommand(), paths) {
			listed[path] = true
		}
	}
	var walk func(cmd *cobra.Command, excused bool)
	walk = func(cmd *cobra.Command, excused bool) {
		if aliasOf(cmd) != "" {
			return
		}
		path := testkit.PrimaryName(cmd)
		excused = excused || listed[path]
		delete(listed, path)
		switch {
		case routed[path] && excused:
			t.Errorf("`%s` has an HTTP route: remove it from withoutRoute", path)
		case !routed[path] && !excused && !cmd.HasSubCommands():
			t.Errorf("`%s` has no HTTP route: add one, or list the command in withoutRoute", path)
		}
		for _, sub := range cmd.Commands() {
			walk(sub, excused)
		}
	}
	walk(root, false)
	for path := range listed {
		t.Errorf("withoutRoute lists `%s`, which is not a command", path)
	}
}
