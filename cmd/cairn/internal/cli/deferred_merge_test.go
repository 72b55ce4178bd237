package cli

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

func TestLongRekeyOfADetachedVolumeFreesItsDeferredLayer(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := startUp(t, dir(t))
	n.ok("volume", "create", "v", "--size", "64M")
	tool(t, "qemu-io", "-f", "raw", n.ok("volume", "attach", "v"), "-c", "write -P 1 0 1M")
	n.ok("snapshot", "create", "v@a")
	n.ok("volume", "detach", "v")
	n.ok("snapshot", "rm", "v@a")
	n.ok("volume", "rekey", "v")
	until(t, "only the rewritten blocks and the header are stored", func() bool {
		v := decodeJSON[health.Volume](t, n.ok("volume", "show", "v", "-o", "json"))
		return !slices.ContainsFunc(v.Members, func(m health.Member) bool { return m.LiveBytes <= 1<<20 || m.LiveBytes >= 2<<20 })
	})
}

func TestLongTenantOverItsQuotaGetsADeferredLayerMerged(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := startUp(t, dir(t))
	stores := func(bytes uint64) func() bool {
		return func() bool {
			v := decodeJSON[health.Volume](t, n.ok("volume", "show", "v", "-o", "json"))
			return v.Merging == 0 && v.Members[0].LiveBytes == bytes
		}
	}
	n.ok("tenant", "create", "acme", "--physical", "1G")
	n.ok("volume", "create", "v", "--size", "64M", "--tenant", "acme", "--replicas", "1")
	uri := n.ok("volume", "attach", "v")
	tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 1 0 64M")
	n.ok("snapshot", "create", "v@a")
	tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 2 0 4M")
	n.ok("snapshot", "rm", "v@a")
	until(t, "the merge is deferred", stores(68<<20))
	n.ok("volume", "detach", "v")
	n.ok("tenant", "set", "acme", "--physical", "64M")
	until(t, "the hidden blocks are freed", stores(64<<20))
}
