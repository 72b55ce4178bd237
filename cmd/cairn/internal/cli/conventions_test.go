// This file tests the conventions that hold for every command: aliases, help and JSON output.

package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// withoutJSON lists the commands that have no -o json, by reason. A name covers its aliases.
var withoutJSON = map[string][]string{
	"they change or remove something and print no result": {
		"backup rm", "chaos allow", "device detach", "down", "host ban", "host maintenance", "host resume", "host rm", "image rm",
		"image share", "image unshare",
		"key adopt", "logout", "meta remove", "net lab cut", "net lab drop-data", "net lab heal", "net lab narrow", "net lab silence",
		"repo passphrase", "repo rm", "repo upgrade", "route rm", "snapshot hold", "snapshot release", "snapshot rm",
		"store resume", "store retire", "store rm", "tenant rm", "user revoke", "user rm", "user set",
		"vm disk rm", "vm network rm", "vm nic rm", "vm nic set", "vm pause", "vm reboot", "vm reset", "vm resume", "vm rm", "vm set", "vm stop",
		"volume detach", "volume flatten", "volume purge", "volume rekey", "volume rename", "volume rm", "volume rollback", "volume set",
		"volume trust", "volume undo-shrink",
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

// Each new spelling works on a real cluster, and with -o json standard output is one JSON value.
func TestAliasesAndJSONOnACluster(t *testing.T) {
	n := startUp(t, dir(t), "--store-size", "1G", "--meta-nodes", "1")
	base := filepath.Dir(n.dir)
	if err := os.WriteFile(filepath.Join(base, "image"), []byte(strings.Repeat("data", 1<<18)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(base, "passphrase"), []byte("correct horse battery staple"), 0o600); err != nil {
		t.Fatal(err)
	}
	stores := decodeJSON[[]struct{ ID string }](t, n.ok("store", "ls", "-o", "json"))
	expand := strings.NewReplacer("DIR", base, "STORE", stores[0].ID)
	args := func(line string) []string { return strings.Fields(expand.Replace(line)) }
	for line := range strings.Lines(strings.TrimSpace(jsonSession)) {
		line, want, _ := strings.Cut(expand.Replace(strings.TrimSpace(line)), " → ")
		if want == "" {
			n.ok(args(line)...)
			continue
		}
		out := n.ok(args(line + " -o json")...)
		if !json.Valid([]byte(out)) || !strings.Contains(strings.Join(strings.Fields(out), ""), want) {
			t.Errorf("cairn %s -o json: not JSON with %s:\n%s", line, want, out)
		}
	}
	for alias, released := range map[string]string{"snapshot ls": "volume snapshot ls", "backup ls DIR/repo": "volume backup ls DIR/repo", "snapshot diff db@a": "volume diff db@a"} {
		if a, b := n.ok(args(alias)...), n.ok(args(released)...); a != b {
			t.Errorf("cairn %s prints\n%s\nbut cairn %s prints\n%s", alias, a, released, b)
		}
	}
	for line, says := range map[string]string{
		"snapshot create db@x log@y":       "one snapshot name",
		"snapshot create db@x --name y":    "one snapshot name",
		"snapshot create db@":              "VOLUME@NAME",
		"volume snapshot delete db@a":      "cairn snapshot rm",
		"volume export db - -o json":       "standard output",
		"volume resize db --size +0":       "greater than 0",
		"volume resize db --size +-1G":     "size",
		"volume resize db --size +16383P":  "",
		"vm network create lan":            "already exists",
		"tenant create acme":               "already exists",
		"store add DIR/none --host host-1": "DIR/none",
	} {
		if r := n.cairn(args(line)...); r.status == exitOK || r.out != "" || !strings.Contains(r.err, expand.Replace(says)) {
			t.Errorf("cairn %s: %+v, want an error with %q", line, r, says)
		}
	}
	db := decodeJSON[health.Volume](t, n.ok("volume", "show", "db", "-o", "json"))
	if db.SizeBytes != 192<<20 || !slices.Contains(db.Snapshots, "a") || slices.Contains(db.Snapshots, "x") {
		t.Errorf("a refused command changed the volume: %+v", db)
	}
	for typed, offer := range map[string]string{"snapshot rm": "db@a", "snapshot clone": "db@a", "snapshot create": "db", "backup create": "db", "volume backup": "db"} {
		if r := run(t, bin(t), slices.Concat([]string{"__complete", "--dir", n.dir}, strings.Fields(typed), []string{""})...); !strings.Contains(r.out, offer) {
			t.Errorf("`cairn %s` completes to %q, want %q", typed, r.out, offer)
		}
	}
}

// jsonSession has one command on each line. If an arrow follows, the command runs with -o json, and
// its output without spaces must contain the text after the arrow.
const jsonSession = `
version → "release":
tenant create acme → "name":"acme"
tenant set acme --logical 10G → 10737418240
volume create db log --size 64M → "name":"log"
volume resize db --size +128M → "sizeBytes":201326592
snapshot create db@a log@a → "log@a"
snapshot create id:1@b → "db@b"
volume snapshot db@c → "db@c"
snapshot ls db → "name":"c"
snapshot clone db@a copy → "name":"copy"
snapshot diff db@a db@b → "ranges":[]
snapshot rollback db@b
snapshot export db@a DIR/a.raw → "file":"DIR/a.raw"
snapshot rm db@c
volume import imported DIR/image → "name":"imported"
backup create imported DIR/repo → [{"
volume backup id:2 DIR/repo → "volume":"log"
backup ls DIR/repo → "volume":"imported"
backup show DIR/repo imported → "volume":"imported"
backup verify DIR/repo → "bad":[]
backup export DIR/repo imported DIR/b.raw → "file":"DIR/b.raw"
backup restore DIR/repo imported restored → "name":"restored"
backup rm DIR/repo
backup repo encrypt DIR/secret --passphrase-file DIR/passphrase → "recoveryPhrase":
backup create imported DIR/secret --passphrase-file DIR/passphrase
backup restore DIR/secret imported second --passphrase-file DIR/passphrase
volume rm restored
volume undelete restored --name back → "name":"back"
image create base DIR/image → "name":"base"
vm network create lan --bridge br0 --subnet 10.0.5.0/24 → "bridge":"br0"
vm create web --volume back --memory 64M → "name":"web"
vm disk add web log → "log"
store drain STORE
store show STORE → "retired":true
store resume STORE
store scrub STORE --wait --pace 1G → "id":"STORE"
user create ann → "token":"cairn-
host drain host-3 --dry-run → "name":"host-3"
meta audit DIR/c/meta-1/audit.log → "comparison":
host token → "token":"cairn-
meta token → "token":"cairn-
api token ci → "token":"
meta backup DIR/metadata → "file":"DIR/metadata"
meta restore DIR/metadata --check → "stateHash":
config key DIR/volume.key → "file":"DIR/volume.key"
config create --machines 10.0.0.1,10.0.0.2,10.0.0.3 --to DIR/new → "directory":"DIR/new"
config check DIR/new/10.0.0.1/meta.toml → "problems":[
config sample → "host.toml"
config sample host.toml → "text":
place policy --age 30m → {
secure --require → "mode":
support DIR/bundle.tar.gz → "file":"DIR/bundle.tar.gz"
manual DIR/man → "directory":"DIR/man"
`

// primaryName returns the name of a command, or of the command that it is an alias of, without
// "cairn ".
func primaryName(c *cobra.Command) string { return strings.TrimPrefix(command.Canonical(c), "cairn ") }

// primaryNames applies primaryName to the names of commands. Unknown names stay as they are.
func primaryNames(names []string) (out []string) {
	root := RootCommand()
	for _, name := range names {
		if c, rest, err := root.Find(strings.Fields(name)); err == nil && len(rest) == 0 {
			name = primaryName(c)
		}
		out = append(out, name)
	}
	return out
}
