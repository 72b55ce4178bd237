package cluster_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A drain must empty a host also where no writer would move a replica: a detached volume has its
// only replica there, or a shrink has removed all of a volume's chunks.
func TestDrainEmptiesHostOfUnusualVolumes(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "3", "--store-size", "2G", "--meta-nodes", "1")
	attach := func(name, host string) string {
		return strings.TrimSpace(n.OK("volume", "attach", name, "--host", host))
	}
	n.OK("volume", "create", "single", "--size", "64M", "--replicas", "1")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 64k", "-c", "flush", attach("single", "host-1"))
	n.OK("volume", "detach", "single")
	for _, name := range []string{"detached", "attached"} {
		n.OK("volume", "create", name, "--size", "256M", "--replicas", "2")
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 8 192M 64k", "-c", "flush", attach(name, "host-1"))
		n.OK("volume", "detach", name)
		n.OK("volume", "resize", name, "--size", "64M", "--discard-tail", "--force")
	}
	uri := attach("attached", "host-2") // after the shrink is final, the attach itself would release the members
	stores := testkit.Decode[[]health.Store](t, n.OK("store", "ls", "-o", "json"))
	id := stores[slices.IndexFunc(stores, func(s health.Store) bool { return s.Host == "host-1" })].ID
	if got := showStore(n, id).CopiesLeft; got != 3 {
		t.Fatalf("host-1 is a member of %d volumes, want 3", got)
	}
	n.OK("volume", "undo-shrink", "attached", "--forget")
	n.OK("volume", "undo-shrink", "detached", "--forget")

	n.OK("host", "drain", "host-1")
	testkit.Until(t, "host-1 is empty", func() bool { return showStore(n, id).CopiesLeft == 0 })

	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", attach("single", "host-2"))
	for _, uri := range []string{uri, attach("detached", "host-3")} {
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "flush", "-c", "read -P 0 0 64k", "-c", "write -P 9 0 64k", "-c", "flush", "-c", "read -P 9 0 64k", uri)
	}
}
