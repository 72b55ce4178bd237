package volume_test

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestLongRekeyOfADetachedVolumeFreesItsDeferredLayer(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	n.OK("volume", "create", "v", "--size", "64M")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v"), "-c", "write -P 1 0 1M")
	n.OK("snapshot", "create", "v@a")
	n.OK("volume", "detach", "v")
	n.OK("snapshot", "rm", "v@a")
	n.OK("volume", "rekey", "v")
	testkit.Until(t, "only the rewritten blocks and the header are stored", func() bool {
		v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json"))
		return !slices.ContainsFunc(v.Members, func(m health.Member) bool { return m.LiveBytes <= 1<<20 || m.LiveBytes >= 2<<20 })
	})
}

func TestLongTenantOverItsQuotaGetsADeferredLayerMerged(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	stores := func(bytes uint64) func() bool {
		return func() bool {
			v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json"))
			return v.Merging == 0 && v.Members[0].LiveBytes == bytes
		}
	}
	n.OK("tenant", "create", "acme", "--physical", "1G")
	n.OK("volume", "create", "v", "--size", "64M", "--tenant", "acme", "--replicas", "1")
	uri := n.OK("volume", "attach", "v")
	testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 1 0 64M")
	n.OK("snapshot", "create", "v@a")
	testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 2 0 4M")
	n.OK("snapshot", "rm", "v@a")
	testkit.Until(t, "the merge is deferred", stores(68<<20))
	n.OK("volume", "detach", "v")
	n.OK("tenant", "set", "acme", "--physical", "64M")
	testkit.Until(t, "the hidden blocks are freed", stores(64<<20))
}
