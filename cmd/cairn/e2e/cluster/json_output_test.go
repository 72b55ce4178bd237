package cluster_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Each new spelling works on a real cluster, and with -o json standard output is one JSON value.
func TestAliasesAndJSONOnACluster(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--store-size", "1G", "--meta-nodes", "1")
	base := n.Beside("")
	if err := os.WriteFile(filepath.Join(base, "image"), []byte(strings.Repeat("data", 1<<18)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(base, "passphrase"), []byte("correct horse battery staple"), 0o600); err != nil {
		t.Fatal(err)
	}
	stores := testkit.Decode[[]struct{ ID string }](t, n.OK("store", "ls", "-o", "json"))
	expand := strings.NewReplacer("DIR", base, "STORE", stores[0].ID)
	args := func(line string) []string { return strings.Fields(expand.Replace(line)) }
	for line := range strings.Lines(strings.TrimSpace(jsonSession)) {
		line, want, _ := strings.Cut(expand.Replace(strings.TrimSpace(line)), " → ")
		if want == "" {
			n.OK(args(line)...)
			continue
		}
		out := n.OK(args(line + " -o json")...)
		if !json.Valid([]byte(out)) || !strings.Contains(strings.Join(strings.Fields(out), ""), want) {
			t.Errorf("cairn %s -o json: not JSON with %s:\n%s", line, want, out)
		}
	}
	for alias, released := range map[string]string{"snapshot ls": "volume snapshot ls", "backup ls DIR/repo": "volume backup ls DIR/repo", "snapshot diff db@a": "volume diff db@a"} {
		if a, b := n.OK(args(alias)...), n.OK(args(released)...); a != b {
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
		if r := n.Cairn(args(line)...); r.Status == testkit.ExitOK || r.Out != "" || !strings.Contains(r.Err, expand.Replace(says)) {
			t.Errorf("cairn %s: %+v, want an error with %q", line, r, says)
		}
	}
	db := testkit.Decode[health.Volume](t, n.OK("volume", "show", "db", "-o", "json"))
	if db.SizeBytes != 192<<20 || !slices.Contains(db.Snapshots, "a") || slices.Contains(db.Snapshots, "x") {
		t.Errorf("a refused command changed the volume: %+v", db)
	}
	for typed, offer := range map[string]string{"snapshot rm": "db@a", "snapshot clone": "db@a", "snapshot create": "db", "backup create": "db", "volume backup": "db"} {
		if r := testkit.Run(t, testkit.Binary(t), slices.Concat([]string{"__complete", "--dir", n.Dir}, strings.Fields(typed), []string{""})...); !strings.Contains(r.Out, offer) {
			t.Errorf("`cairn %s` completes to %q, want %q", typed, r.Out, offer)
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
audit → "searched":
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
