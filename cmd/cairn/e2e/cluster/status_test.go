package cluster_test

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// During each kind of failure, status reports the cause and the affected volumes, and sets its exit
// status.
func TestLongStatusReportsFailures(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--store-size", "1G")
	n.OK("volume", "create", "v", "--size", "64M")
	n.WriteTo("v", 1)
	n.AwaitStatus(0, "healthy")
	// This step precedes the leader change: a new leader does not know since when a host is down if
	// it has never had a heartbeat from it.
	n.Signal(syscall.SIGSTOP, "host-2")
	n.AwaitStatus(1, "host host-2 is down, since 2", "volumes with a replica offline: v", "volume v: 1 of its 3 stores are out of sync or offline", "on host-2: host down", "2 in-sync replicas left")
	n.AwaitFinding("host-down", "when it is back")
	n.Signal(syscall.SIGCONT, "host-2")
	n.AwaitRecovery()
	n.AwaitStatus(0, "healthy")
	n.Signal(syscall.SIGSTOP, "meta-2")
	n.AwaitStatus(2, "metadata node meta-2 is unreachable: 2 of 3 are up, since", "one more failure loses the quorum")
	n.AwaitFinding("meta-node-down", "restart it")
	n.Signal(syscall.SIGSTOP, "meta-3")
	n.AwaitStatus(2, "the metadata service is unreachable", "no leader", "2 of its 3 nodes", "all other changes are blocked")
	n.AwaitFinding("meta-unreachable", "when a majority of its nodes is up")
	n.Signal(syscall.SIGCONT, "meta-2", "meta-3")
	n.AwaitRecovery()
	n.AwaitStatus(0, "healthy")
	n.OK("host", "drain", "host-3")
	n.AwaitStatus(1, "host host-3 is drained", "replicas of v", "the drain cannot finish", "the 2 hosts in service", "new chunks of v are still placed there")
	n.OK("volume", "create", "late", "--size", "64M", "--replicas", "3")
	n.WriteTo("late", 2) // writes still succeed
	n.AwaitFinding("host-drain-blocked").Run("host resume")
	n.AwaitRecovery()
	checkTwoHostsDown(n)
	// The gateway may have requested the exclusion of the host that returned last. Status does not
	// show the exclusion until it is committed, and a write waits for that.
	n.WriteTo("v", 3)
	n.WriteTo("late", 3)
	n.AwaitStatus(0, "healthy")
	n.Signal(syscall.SIGSTOP, "host-1")
	n.AwaitStatus(2, "host host-1 is down", "attached there and not served: v", "--takeover", "2 volumes unavailable: attached on host-1, which is down")
	n.OK("volume", "detach", "v", "--force")
	n.Signal(syscall.SIGCONT, "host-1")
	n.AwaitStatus(0, "healthy")
	checkOneReplicaCorrupt(n)
	checkOnlyReplicaCorrupt(n)
}

// checkOneReplicaCorrupt damages a block of a detached volume, which has two other replicas.
func checkOneReplicaCorrupt(n *testkit.Cluster) {
	n.WriteTo("v", 76)
	n.InSync("v")
	n.OK("volume", "detach", "v", "--force")
	store := n.StoresOfHost("host-2")[0]
	corruptBlock(n.T, store.Path, 76)
	n.Fails("", "store", "verify", store.ID)
	n.AwaitFinding("blocks-damaged").Run("volume attach")
	n.AwaitRecovery()
}

// checkTwoHostsDown leaves volume v with one replica, and checks that the contents of the
// unreachable stores are still reported.
func checkTwoHostsDown(n *testkit.Cluster) {
	n.Signal(syscall.SIGSTOP, "host-2", "host-3")
	n.OK("status")
	for _, s := range testkit.Decode[[]health.Store](n.T, n.OK("store", "ls", "-o", "json")) {
		if s.Host != "host-2" {
			continue
		}
		if x := testkit.Decode[clusterops.StoreDetail](n.T, n.OK("store", "show", s.ID, "-o", "json")); x.CopiesLeft != 2 || !strings.Contains(x.State, "not reached") {
			n.T.Errorf("a store whose host does not answer: %+v", x)
		}
	}
	n.AwaitStatus(2, "volume v: 2 of its 3 stores are out of sync or offline", "only one in-sync replica")
	n.AwaitFinding("last-replica", "are back")
	n.Signal(syscall.SIGCONT, "host-2", "host-3")
	n.AwaitRecovery()
}

// checkOnlyReplicaCorrupt flips a bit in the only replica of a block. The corruption must be
// detected, and the block never served.
func checkOnlyReplicaCorrupt(n *testkit.Cluster) {
	t := n.T
	n.OK("volume", "create", "one", "--size", "64M", "--replicas", "1")
	uri := n.WriteTo("one", 77)
	on := testkit.Decode[health.Volume](t, n.OK("volume", "show", "one", "-o", "json")).Members[0]
	corruptBlock(t, testkit.Decode[clusterops.StoreDetail](t, n.OK("store", "show", on.Store, "-o", "json")).Path, 77)
	if r := n.Cairn("store", "verify", on.Store); r.Status != testkit.ExitFailed {
		t.Errorf("a damaged store is verified: %+v", r)
	}
	n.AwaitStatus(2, "volume one: its replica on host "+on.Host, "has 1 damaged block", "no other replica is available")
	if r := testkit.Run(t, "qemu-io", "-f", "raw", uri, "-c", "read 0 64k"); !strings.Contains(r.Out+r.Err, "error") {
		t.Errorf("a damaged block was read: %+v", r)
	}
	n.AwaitStatus(2, "volume one: client requests failed with I/O errors (1 in total")
	const event = "volume one: a client request failed"
	testkit.Until(t, "it is in the event log", func() bool { return strings.Contains(n.OK("events"), event) })
	n.AwaitFinding("volumes-damaged").Run("store show", on.Store)
	n.AwaitFinding("blocks-lost", "overwriting the blocks repairs them").Run("store show")
	n.AwaitFinding("io-errors", "overwrite it", "expires after an hour").Run("store show", on.Store)
	testkit.Tool(t, "qemu-io", "-f", "raw", n.WriteTo("one", 78), "-c", "read -P 78 0 64k")
	n.AwaitExpiry(time.Hour)
}
