package join

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/netplane/keyring"
)

func TestJoinMeta(t *testing.T) {
	t.Parallel()
	one, two, three, four := boot(t, "127.79.1.1"), boot(t, "127.79.1.2"), boot(t, "127.79.1.3"), boot(t, "127.79.1.4")
	one.ctl("enable", "cairn-meta", "cairn-host")
	two.ctl("enable", "cairn-meta", "cairn-host")
	joins := func(m *testMachine, token, name, replace string) func() error {
		return func() error {
			return m.JoinMeta(t.Context(), config.NewNode{Token: token, Name: name, Address: filepath.Base(m.ConfigDir), Tiebreaker: m == four}, replace)
		}
	}
	token := one.metaToken("")
	two.refuses("not for a metadata node", joins(two, one.hostToken(clusterops.CreateHostToken{}), "meta-2", ""))
	two.refuses("truncated", joins(two, token[:30], "meta-2", ""))
	two.refuses("cannot configure", joins(two, token, "../meta", ""))
	two.refuses("--name", joins(two, token, "meta-1", ""))
	one.refuses("already has the metadata node meta-1", joins(one, token, "meta-2", ""))
	two.refuses("no metadata node \"meta-9\"", joins(two, token, "meta-2", "meta-9"))
	two.refuses("is alive", joins(two, token, "meta-2", "meta-1"))
	two.interrupted(joins(two, token, "meta-2", ""), "disable", "enable")
	must(t, joins(two, token, "meta-2", "")(), joins(three, one.metaToken(""), "meta-3", "")())
	two.refuses("leave out --name", joins(two, token, "meta-9", ""))
	two.refuses("without --tiebreaker", func() error { return two.JoinMeta(t.Context(), config.NewNode{Token: token, Tiebreaker: true}, "") })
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
	if cfg, err := config.LoadMetaNode(four.configFile("meta.toml")); err != nil || !cfg.Tiebreaker {
		t.Errorf("meta-4 is no tiebreaker: %v", err)
	}
	one.ctl("disable", "cairn-host")
}

// Each node is removed by root on its own machine: a follower, and then the leader. The last join was abandoned.
func TestRemovedNodesLoseTheirKeys(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	all := map[int]*testMachine{1: boot(t, "127.79.7.1")}
	all[1].ctl("enable", "cairn-meta", "cairn-host")
	all[1].ctl("disable", "cairn-host")
	for n := 2; n <= 4; n++ {
		address := fmt.Sprint("127.79.7.", n)
		all[n] = boot(t, address)
		all[n].NoStart = n == 4
		must(t, all[n].JoinMeta(ctx, config.NewNode{Token: all[1].metaToken(""), Name: fmt.Sprint("meta-", n), Address: address}, ""))
	}
	must(t, clusterops.MetaNodes(all[3].root()).Remove(ctx, clusterops.RemoveNode{Name: "meta-3"}))
	must(t, clusterops.MetaNodes(all[1].root()).Remove(ctx, clusterops.RemoveNode{Name: "meta-1"}))
	must(t, clusterops.MetaNodes(all[2].root()).Remove(ctx, clusterops.RemoveNode{Name: "meta-4"}))
	all[2].wantVoters("meta-2@127.79.7.2")
	trust, _, err := userops.Security(all[2].root()).Trust(ctx)
	must(t, err)
	for _, id := range trust.Keys {
		if stays := id.Name == keyring.AnyMeta+"meta-2" || id.Name == keyring.HostName("host-1"); stays != (id.RemovedUnixNs == 0) {
			t.Errorf("the key list has %v", id)
		}
	}
}
