package advice_test

import (
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The other tests of standbys are in package backup_test, whose clusters have only one key.
func TestLongStandbyLacksItsKey(t *testing.T) {
	long(t)
	a, b := start(t, 1, 1), start(t, 1, 1)
	addGold := func(c *testkit.Cluster, first string) {
		testkit.Tool(t, c.Program, "config", "key", c.Beside("gold"))
		restartWith(c, "host-1", "key", []map[string]any{{"name": "default", "file": first}, {"name": "gold", "file": c.Beside("gold")}})
	}
	addGold(a, giveKey(a, "host-1", ""))
	first := giveKey(b, "host-1", "")
	createVolume(a, "v", 1, "--encrypt=gold")
	a.Must(os.WriteFile(a.Beside("passphrase"), []byte("correct horse battery staple"), 0o600))
	register := []string{"repo", "add", "a", a.Beside("repo"), "--hosts", "all", "--passphrase-file", a.Beside("passphrase")}
	a.OK(register...)
	a.OK("protect", "set", "prod", "--all", "--every", "300d", "--to", "a", "--keep-backups", "last=3")
	a.OK("protect", "run", "prod")
	b.OK(append(register, "--read-only")...)
	b.OK("protect", "set", "dr", "--from", "a", "--all", "--every", "300d", "--keep", "last=3")

	advice := b.AwaitFinding("policy-run-failed")
	if !strings.Contains(advice.What, "gold") || b.Volumes() != "[]" {
		t.Fatalf("%s; the volumes are %s", advice.What, b.Volumes())
	}
	addGold(b, first)
	advice.Run("protect run")
	b.AwaitRecovery()
	b.OK("standby", "promote", "v", "--force")
	testkit.WantText(t, b.Cairn("volume", "show", "v"), "key gold")
	wantService(b, b.OK("volume", "attach", "v"))
}
