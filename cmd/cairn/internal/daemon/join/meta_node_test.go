package join

import (
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
)

func TestJoinMeta(t *testing.T) {
	t.Parallel()
	one, two, three, four := boot(t, "127.79.1.1"), boot(t, "127.79.1.2"), boot(t, "127.79.1.3"), boot(t, "127.79.1.4")
	one.ctl("enable", "cairn-meta", "cairn-host")
	two.ctl("enable", "cairn-meta", "cairn-host")
	joins := func(m *testMachine, token, name, replace string) func() error {
		return func() error {
			return m.JoinMeta(t.Context(), config.NewNode{Token: token, Name: name, Address: filepath.Base(m.ConfigDir)}, replace)
		}
	}
	token := one.metaToken("")
	two.refuses("not for a metadata node", joins(two, one.hostToken(admin.CreateHostToken{}), "meta-2", ""))
	two.refuses("truncated", joins(two, token[:30], "meta-2", ""))
	two.refuses("cannot configure", joins(two, token, "../meta", ""))
	two.refuses("--name", joins(two, token, "meta-1", ""))
	one.refuses("already has the metadata node meta-1", joins(one, token, "meta-2", ""))
	two.refuses("no metadata node \"meta-9\"", joins(two, token, "meta-2", "meta-9"))
	two.refuses("is alive", joins(two, token, "meta-2", "meta-1"))
	two.interrupted(joins(two, token, "meta-2", ""), "disable", "enable")
	must(t, joins(two, token, "meta-2", "")(), joins(three, one.metaToken(""), "meta-3", "")())
	if exists(two.configFile("host.toml")) || !exists(two.nodeDir()+asideSuffix) {
		t.Errorf("the package's cluster was not set aside:\n%s", &two.said)
	}

	token = one.metaToken("meta-3")
	four.refuses("is alive", joins(four, token, "", ""))
	three.refuses("stop it first", joins(three, token, "", ""))
	three.ctl("disable", "cairn-meta")
	three.interrupted(joins(three, token, "", ""), "disable", "enable") // under the same name and address
	three.wantVoters("meta-1@127.79.1.1", "meta-2@127.79.1.2", "meta-3@127.79.1.3")

	two.ctl("disable", "cairn-meta")
	three.refuses("no quorum", func() error { return three.SetAddress(t.Context(), "127.79.1.13", nil) })
	three.refuses("address of meta-2", func() error { return three.SetAddress(t.Context(), "127.79.1.2", nil) })
	replace := joins(four, one.metaToken(""), "meta-4", "meta-2")
	must(t, replace(), replace())
	four.wantVoters("meta-1@127.79.1.1", "meta-3@127.79.1.3", "meta-4@127.79.1.4")
	one.ctl("disable", "cairn-host")
}
