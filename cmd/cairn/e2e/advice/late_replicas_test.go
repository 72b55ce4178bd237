package advice_test

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// recoverAccepting requests a report with args, and accepts it.
func recoverAccepting(c *testkit.Cluster, args ...string) {
	testkit.Until(c.T, "the volume is recovered", func() bool {
		r := c.Cairn(append(args, "-o", "json")...)
		return r.Status == 0 && c.Cairn(append(args, "--accept", testkit.Decode[volumeops.Recovery](c.T, r.Out).Token)...).Status == 0
	})
}

// recoveredWithoutHost returns a volume v that was recovered from host-2, and has 7 there. host-1 has 8,
// and is off. host-3 is drained.
func recoveredWithoutHost(t *testing.T) *testkit.Cluster {
	c := start(t, 1, 3, `replace_after = "2s"`)
	c.OK("host", "drain", "host-3")
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "2")
	c.WriteTo("v", 7)
	c.InSync("v")
	newer := c.StoresOfHost("host-1")[0].ID
	c.Stop("host-2", syscall.SIGTERM)
	c.WriteTo("v", 8)
	c.OK("volume", "detach", "v", "--force")
	c.Stop("host-1", syscall.SIGKILL)
	c.Start("host-2")
	recoverAccepting(c, "volume", "recover", "v", "--without", newer)
	c.OK("volume", "trust", "v")
	wantPattern(c, 7)
	return c
}

func wantPattern(c *testkit.Cluster, pattern int) {
	testkit.Tool(c.T, "qemu-io", "-f", "raw", "-c", fmt.Sprintf("read -P %d 0 64k", pattern), c.OK("volume", "attach", "v", "--host", "host-2"))
}

func TestLongDivergedReplicaIsDiscarded(t *testing.T) {
	long(t)
	c := recoveredWithoutHost(t)
	c.Start("host-1")
	c.OK("host", "resume", "host-3")
	c.AwaitFinding("replica-diverged", "`cairn volume recover v --discard-diverged`").Run("volume recover v --discard-diverged")
	c.AwaitRecovery()
	wantPattern(c, 7)
}

func TestLongRebuiltReplicaReturnsAndIsRecoveredFrom(t *testing.T) {
	long(t)
	c := recoveredWithoutHost(t)
	c.OK("host", "resume", "host-3")
	c.AwaitFinding("replica-awaited", "when its store is back")
	c.Start("host-1")
	advice := c.AwaitFinding("replica-diverged", "detach it")
	c.OK("volume", "detach", "v", "--force")
	recoverAccepting(c, advice.Command("volume recover")...)
	wantPattern(c, 8)
	c.OK("volume", "trust", "v")
	c.AwaitRecovery()
}

func TestLongAwaitedReplicaNeverReturns(t *testing.T) {
	long(t)
	c := recoveredWithoutHost(t)
	c.OK("host", "resume", "host-3")
	c.AwaitFinding("replica-awaited").Run("store drain")
	c.AwaitRecovery("host-down")
	wantPattern(c, 7)
}
