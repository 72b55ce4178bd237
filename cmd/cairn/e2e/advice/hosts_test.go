package advice_test

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestLongFirstHostAndItsFencingAgent(t *testing.T) {
	long(t)
	c := start(t, 3, 0)
	c.AwaitFinding("no-hosts", "start the service cairn-host")
	c.StartAll("host", 1)
	c.AwaitFinding("guard-unreachable", "cairn-guard")
	c.Start("guard-1")
	c.AwaitRecovery()
}

func TestLongWitnessesAreLost(t *testing.T) {
	long(t)
	c := start(t, 3, 0)
	c.StartAll("host", 3)
	for n := 1; n <= 3; n++ {
		c.Start(fmt.Sprint("guard-", n))
	}
	testkit.Until(t, "all hosts are witnesses", func() bool { return strings.Count(c.OK("host", "witnesses"), "host-") == 3 })
	for _, name := range []string{"host-2", "guard-2", "host-3", "guard-3"} {
		c.Stop(name, syscall.SIGKILL)
	}
	c.AwaitFinding("witnesses-down").Run("host witnesses")
	c.AwaitRecovery("host-down")
}

func TestLongHostBehindFirewall(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "ip", "nft")
	if !testenv.InOwnNetwork(t) {
		return
	}
	testkit.Tool(t, "ip", "link", "set", "lo", "up")
	c := start(t, 1, 3)
	requireAuthentication(c)
	uri := createVolume(c, "v", 3)
	logIn(c, c.OK("user", "add", "ann"))
	testkit.Tool(t, "nft", "add table ip wall; add chain ip wall in { type filter hook input priority 0; }; "+
		fmt.Sprintf("add rule ip wall in ip daddr 127.0.0.2 tcp dport { %s, %s } drop", c.Ports[":7110"][1:], c.Ports[":7111"][1:]))
	wantService(c, uri)
	c.AwaitFinding("host-silent", "check that this machine can reach that address")
	c.AwaitFinding("replicas-missing", "once host host-1 can reach the data address of host-2").Run("net show")
	testkit.Tool(t, "nft", "delete table ip wall")
	c.AwaitRecovery()
}

func TestLongOnlyReplicaIsOffline(t *testing.T) {
	long(t)
	c := start(t, 1, 2)
	createVolume(c, "v", 1)
	createVolume(c, "base", 1)
	c.OK("snapshot", "create", "base@s")
	c.OK("volume", "clone", "base@s", "clone")
	c.OK("volume", "detach", "base")
	uri := c.OK("volume", "attach", "v", "--host", "host-2", "--hand-over", "--force")
	c.Stop("host-1", syscall.SIGKILL)
	c.Stop("host-2", syscall.SIGKILL)
	c.Start("host-2")
	c.AwaitFinding("no-replica-online", "are back")
	c.AwaitFinding("volumes-lack-replicas").Run("volume show")
	if shown := c.AwaitFinding("volumes-lack-origin", "bring those back").Run("volume show"); !strings.Contains(shown, "base") {
		t.Errorf("the origin is not named:\n%s", shown)
	}
	c.AwaitFinding("volume-not-served", "resumes automatically")
	c.Start("host-1")
	c.AwaitRecovery()
	wantService(c, uri)
	wantService(c, c.OK("volume", "attach", "clone"))
}

func TestLongReplicasShareARack(t *testing.T) {
	long(t)
	c := start(t, 1, 2)
	uri := createVolume(c, "v", 2, "--domain", "rack")
	restartWith(c, "host-2", "labels", map[string]any{"rack": "r1"})
	a := c.AwaitFinding("volumes-share-domain", "once a failure domain without a replica has a store")
	c.Start(configureHost(c, 3))
	store := c.StoresOfHost("host-2")[0].ID
	a.Run("store drain", store)
	c.AwaitRecovery()
	a.Run("store resume", store)
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongDrainLacksFailureDomains(t *testing.T) {
	long(t)
	c := start(t, 1, 3)
	uri := createVolume(c, "v", 3)
	c.OK("host", "drain", "host-3")
	c.AwaitFinding("host-drain-blocked").Run("volume set", "2")
	c.AwaitRecovery()
	awaitEmpty(c, c.StoresOfHost("host-3")[0].ID)

	store := c.StoresOfHost("host-2")[0].ID
	c.OK("store", "drain", store)
	c.AwaitFinding("store-drain-blocked").Run("volume set", "1")
	c.AwaitRecovery()
	awaitEmpty(c, store)
	wantService(c, uri)
}

func awaitEmpty(c *testkit.Cluster, store string) {
	c.T.Helper()
	testkit.Until(c.T, "the store is empty", func() bool {
		return testkit.Decode[clusterops.StoreDetail](c.T, c.OK("store", "show", store, "-o", "json")).CopiesLeft == 0
	})
}

func TestLongHostNeverReturns(t *testing.T) {
	long(t)
	c := start(t, 1, 4, `replace_after = "2s"`)
	createVolume(c, "v", 3)
	c.Stop("host-1", syscall.SIGKILL)
	wantService(c, c.AwaitFinding("volumes-unserved", "--takeover").Run("volume attach"))
	c.AwaitRecovery("host-down")
	a := c.AwaitFinding("host-down", "`cairn host rm")
	a.Run("host lost")
	a.Run("host rm")
	c.AwaitRecovery()
}
