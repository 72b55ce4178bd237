package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// A drain must empty a host also where no writer would move a replica: a detached volume has its
// only replica there, or a shrink has removed all of a volume's chunks.
func TestDrainEmptiesHostOfUnusualVolumes(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "3", "--store-size", "2G")
	attach := func(name, host string) string {
		return strings.TrimSpace(n.ok("volume", "attach", name, "--host", host))
	}
	n.ok("volume", "create", "single", "--size", "64M", "--replicas", "1")
	tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 64k", "-c", "flush", attach("single", "host-1"))
	n.ok("volume", "detach", "single")
	for _, name := range []string{"detached", "attached"} {
		n.ok("volume", "create", name, "--size", "256M", "--replicas", "2")
		tool(t, "qemu-io", "-f", "raw", "-c", "write -P 8 192M 64k", "-c", "flush", attach(name, "host-1"))
		n.ok("volume", "detach", name)
		n.ok("volume", "resize", name, "--size", "64M", "--discard-tail", "--force")
	}
	uri := attach("attached", "host-2") // after the shrink is final, the attach itself would release the members
	n.ok("volume", "undo-shrink", "attached", "--forget")
	n.ok("volume", "undo-shrink", "detached", "--forget")
	stores := decodeJSON[[]health.Store](t, n.ok("store", "ls", "-o", "json"))
	id := stores[slices.IndexFunc(stores, func(s health.Store) bool { return s.Host == "host-1" })].ID
	if got := n.store(id).CopiesLeft; got != 3 {
		t.Fatalf("host-1 is a member of %d volumes, want 3", got)
	}

	n.ok("host", "drain", "host-1")
	until(t, "host-1 is empty", func() bool { return n.store(id).CopiesLeft == 0 })

	tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", attach("single", "host-2"))
	for _, uri := range []string{uri, attach("detached", "host-3")} {
		tool(t, "qemu-io", "-f", "raw", "-c", "flush", "-c", "read -P 0 0 64k", "-c", "write -P 9 0 64k", "-c", "flush", "-c", "read -P 9 0 64k", uri)
	}
}
