package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/proto/status"
)

// changeNothing lists the commands that need not say how they repeat, by reason. A word covers every command
// that begins or ends with it.
var changeNothing = map[string][]string{
	"they only read":                          {"ls", "show", "status", "df", "events", "top", "why", "version", "xml", "diff", "map", "stats", "explain", "simulate", "verify", "dump", "logs", "audit", "check", "here", "wait", "pv", "devices", "recovery"},
	"they only write a file":                  {"export", "support", "manual", "config sample", "meta backup", "store rescue"},
	"they run until they are stopped":         {"run", "watch", "up", "serve", "keep", "console", "display"},
	"their output belongs to another program": {"vm exec", "libvirt hook", "csi undelete", "backup attach"},
	"they work on clusters of their own":      {"bench", "chaos", "demo", "net lab"},
}

func TestEveryCommandDeclaresHowItRepeats(t *testing.T) {
	exempt := slices.Concat(slices.Collect(maps.Values(changeNothing))...)
	command.Walk(RootCommand(), func(cmd *cobra.Command) {
		name := testkit.PrimaryName(cmd)
		how, declared := command.RepeatsOf(cmd)
		if cmd.Hidden || cmd.HasSubCommands() {
			return
		}
		if !declared && !slices.ContainsFunc(exempt, func(s string) bool { return strings.HasPrefix(name, s+" ") || strings.HasSuffix(" "+name, " "+s) }) {
			t.Errorf("`%s` does not say how it repeats: embed a marker such as request.Acts in its request, or add it to changeNothing", name)
		}
		if how.Kind != "" && admin.ObjectKinds[how.Kind].Read == nil {
			t.Errorf("`%s` has the unknown kind %q", name, how.Kind)
		}
		for _, flag := range append(strings.Fields(how.Only), how.Unless...) {
			if cmd.Flag(flag) == nil {
				t.Errorf("`%s` has no --%s", name, flag)
			}
		}
		named := !strings.HasSuffix(name, "backup create") // each backup gets a new ID
		if slices.Contains([]string{"create", "add", "clone", "import"}, cmd.Name()) && named && !how.Creates ||
			slices.Contains([]string{"rm", "remove", "purge"}, cmd.Name()) && !how.Removes {
			t.Errorf("`%s` needs --if-not-exists or --if-exists", cmd.CommandPath())
		}
	})
}

func TestPropertiesBelongToCommands(t *testing.T) {
	unused := maps.Clone(commands)
	command.Walk(RootCommand(), func(cmd *cobra.Command) { delete(unused, testkit.PrimaryName(cmd)) })
	for name := range unused {
		t.Errorf("there is no command `%s`", name)
	}
}

func TestRoutesRepeatLikeTheirCommands(t *testing.T) {
	root := RootCommand()
	for _, methods := range api.Document()["paths"].(map[string]any) {
		for method, o := range methods.(map[string]any) {
			operation := o.(map[string]any)
			line, _ := operation["x-command"].(string)
			if method == "get" || line == "" {
				continue
			}
			cmd, _, err := root.Find(strings.Fields(line)[1:])
			if err != nil {
				t.Fatal(err)
			}
			how, declared := command.RepeatsOf(cmd)
			if !declared && !slices.Contains([]string{"verify", "exec"}, cmd.Name()) {
				t.Errorf("`%s` has a changing route, but does not say how it repeats", line)
			}
			other := slices.ContainsFunc(how.Unless, func(flag string) bool { return strings.Contains(line, "--"+flag) })
			for parameter, want := range map[string]bool{"ifNotExists": how.Creates && !other, "ifExists": how.Removes} {
				if has := strings.Contains(fmt.Sprint(operation["parameters"]), "name:"+parameter); has != want {
					t.Errorf("%s and `%s` disagree about %s: give them the same request", operation["operationId"], line, parameter)
				}
			}
		}
	}
}

func TestErrorsAreJSONOnlyOnRequest(t *testing.T) {
	const line = `{"error":{"kind":"not found","text":"no\nvolume"}}` + "\n"
	for args, want := range map[string]string{"volume show v -o json": line, "volume ls --wrong -ojson": line, "volume rm --now --output=json v": line,
		"volume show v": "", "volume ls -o table": "", "vm exec m -- ip -o json": ""} {
		var got strings.Builder
		ReportJSON(&got, strings.Fields(args), status.New(status.NotFound, "no\nvolume"))
		ReportJSON(&got, strings.Fields(args), command.ExitError{Code: 1})
		if got.String() != want {
			t.Errorf("%s: %q", args, &got)
		}
	}
}
