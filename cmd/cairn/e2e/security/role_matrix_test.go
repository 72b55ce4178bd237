// This file runs the table of roles in testdata/roles.txt through the command line.

package security_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// allRoles lists the roles of users, the weakest first.
var allRoles = []string{"metrics", "attach", "viewer", "tenant", "operator", "admin"}

// withoutRole lists the commands that are not in the table, by reason. An entry also covers its
// subcommands.
var withoutRole = map[string][]string{
	"runs a process, or acts on files, on the local machine": {
		"bench", "chaos", "config", "csi", "demo", "down", "guard", "host here", "host run", "libvirt", "manual", "meta audit", "meta restore", "meta run",
		"net lab", "net run", "place simulate", "repo encrypt", "repo passphrase", "repo recovery", "repo upgrade", "store dump", "store rescue", "up", "version",
		"backup export",
	},
	"authorized by a token or by the machine's credential": {"login", "logout", "host join", "host set-address", "meta join"},
	"makes its call only with a kernel device, a VNC viewer, an unfinished upgrade or a restored volume; the gRPC matrix has it": {
		"device", "vm display", "upgrade finish", "volume trust",
	},
}

// roleLine is a line of the table.
type roleLine struct {
	roles   []string // nil if the line only prepares others
	args    []string
	failure string // part of the error that the roles get; "" if the command succeeds
}

func roleTable(t *testing.T) (table []roleLine) {
	t.Helper()
	text, err := os.ReadFile("testdata/roles.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		line, failure, _ := strings.Cut(line, " ! ")
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}
		table = append(table, roleLine{roles: parseRoles(words[0]), args: words[1:], failure: strings.TrimSpace(failure)})
	}
	return table
}

// parseRoles expands the first column of the table.
func parseRoles(column string) []string {
	roles := append(strings.Split(column, ","), "admin")
	switch {
	case column == "-":
		return nil
	case column == "any":
		return allRoles
	case slices.Contains(roles, "viewer"):
		return append(roles, "operator")
	}
	return roles
}

// rolesByCommand returns the lines of the table by the names of their commands.
func rolesByCommand(t *testing.T) map[string][]roleLine {
	t.Helper()
	root, lines := cli.RootCommand(), map[string][]roleLine{}
	for _, l := range roleTable(t) {
		cmd, _, err := root.Find(l.args)
		if err != nil {
			t.Fatalf("%v: %v", l.args, err)
		}
		if l.roles != nil {
			lines[testkit.PrimaryName(cmd)] = append(lines[testkit.PrimaryName(cmd)], l)
		}
	}
	return lines
}

func TestEveryCommandIsInTheRoleMatrix(t *testing.T) {
	lines := rolesByCommand(t)
	var excused []string
	for _, names := range withoutRole {
		excused = append(excused, testkit.PrimaryNames(cli.RootCommand(), names)...)
	}
	var walk func(cmd *cobra.Command)
	walk = func(cmd *cobra.Command) {
		name := testkit.PrimaryName(cmd)
		if command.Canonical(cmd) != cmd.CommandPath() || slices.Contains(excused, name) {
			return
		}
		if !cmd.HasSubCommands() && lines[name] == nil {
			t.Errorf("`%s` is not in testdata/roles.txt", name)
		}
		for _, sub := range cmd.Commands() {
			walk(sub)
		}
	}
	walk(cli.RootCommand())
}

// roleCluster is a cluster with a logged-in user for each role.
type roleCluster struct {
	*testkit.Cluster
	scratch string
}

func startRoleCluster(t *testing.T, flags ...string) roleCluster {
	t.Helper()
	n := roleCluster{testkit.Up(t, testkit.Dir(t), append(flags, "--meta-nodes", "1", "--store-size", "2G")...), t.TempDir()}
	n.OK("tenant", "set", "acme", "--logical", "100G")
	for _, role := range allRoles {
		if r := n.as(role, "login", n.OK(append([]string{"user", "add"}, userOf(role)...)...)); r.Status != 0 {
			t.Fatalf("login as %s: %s", role, r.Err)
		}
	}
	return n
}

// userOf returns the arguments that name a role's user.
func userOf(role string) []string {
	if role == "tenant" {
		return []string{"a-tenant", "--tenant", "acme"}
	}
	return []string{"a-" + role, "--role", role}
}

// as runs a command with the login of a role's user.
func (n roleCluster) as(role string, args ...string) testkit.Result {
	n.T.Helper()
	if i := slices.Index(args, "host-4"); i >= 0 && role == "tenant" {
		args = slices.Replace(slices.Clone(args), i, i+1, "h4") // its name for tenants
	}
	return testkit.Run(n.T, "env", append([]string{"XDG_CONFIG_HOME=" + filepath.Join(n.scratch, role), testkit.Binary(n.T)}, args...)...)
}

// expand replaces the variables in a line's arguments.
func (n roleCluster) expand(args []string) (out []string) {
	type object struct{ Name, ID string }
	value := func(variable string) string {
		switch variable {
		case "BACKUP":
			list := append(slices.Clone(args[:slices.Index(args, "rm")]), "ls", "nas", "-o", "json")
			return testkit.Decode[[]object](n.T, n.OK(list...))[0].ID
		case "STORE":
			return testkit.Decode[struct{ Stores []object }](n.T, n.OK("host", "show", "host-4", "-o", "json")).Stores[0].ID
		case "KEY":
			keys := testkit.Decode[[]object](n.T, n.OK("user", "ls", "-o", "json"))
			return keys[slices.IndexFunc(keys, func(k object) bool { return k.Name == "eve" })].ID
		}
		return n.scratch
	}
	for _, a := range args {
		out = append(out, os.Expand(a, value))
	}
	return out
}

// refusal matches the errors that blame the caller's role.
var refusal = regexp.MustCompile(`may not|may \w+ .*(only|but not)|cannot (run|do it|see)|only (cluster operators|an administrator|administrators)`)

// runRoleTable lets actor run the lines that it may run, and the weakest permitted role the others.
// With refusals, all roles that are not permitted try first. That the line then still succeeds shows
// that they have changed nothing.
func runRoleTable(t *testing.T, actor string, refusals bool) {
	n := startRoleCluster(t, "--hosts", "4")
	for _, l := range roleTable(t) {
		args := n.expand(l.args)
		if l.roles == nil {
			n.OK(args...)
			continue
		}
		var permitted []string
		for _, role := range allRoles {
			if slices.Contains(l.roles, role) {
				permitted = append(permitted, role)
			} else if refusals {
				if r := n.as(role, args...); r.Status == 0 || !refusal.MatchString(r.Err) {
					t.Errorf("%s runs `%s`: status %d, %q; want a refusal", role, strings.Join(args, " "), r.Status, r.Err)
				}
			}
		}
		runners := permitted[:1]
		if slices.Contains(permitted, actor) && runners[0] != actor {
			runners = []string{actor}
			if refusals && permitted[0] == "viewer" { // it changes nothing, so it can be repeated
				runners = append(runners, "viewer")
			}
		}
		for _, role := range runners {
			r := n.as(role, args...)
			if (r.Status == 0) != (l.failure == "") || !strings.Contains(r.Err, l.failure) || refusal.MatchString(r.Err) {
				t.Errorf("%s runs `%s`: status %d, %q; want the error %q", role, strings.Join(args, " "), r.Status, r.Err, l.failure)
			}
		}
	}
}

func TestRoleMatrixOfTheCommandLine(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "qemu-system-x86_64")
	runRoleTable(t, "tenant", true)
}

func TestLongRoleMatrixForOperatorsAndAdministrators(t *testing.T) {
	testenv.Long(t)
	for _, actor := range []string{"operator", "admin"} {
		t.Run(actor, func(t *testing.T) { runRoleTable(t, actor, false) })
	}
}
