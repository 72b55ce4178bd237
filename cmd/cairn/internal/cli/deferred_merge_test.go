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
